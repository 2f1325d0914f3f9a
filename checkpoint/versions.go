package checkpoint

// A row can change between its message and its outcome. If the relay follows rows, or deletes them, an outcome therefore
// carries the row's version, and lapses if the row has another one: the row stays pending.

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/mapping"
	"outbox-relay/internal/postgres"
	"outbox-relay/outbox"
)

// prepareVersions finds out whether leftovers can have a version. A relay that follows inserts also runs before migrate has added
// that column.
func (s *Store) prepareVersions(ctx context.Context) error {
	m := s.table.Mapping()
	s.storesVersions = m.Columns.FollowsRows
	if s.storesVersions || !m.ChecksVersions() {
		return nil
	}
	err := s.conn.QueryRow(ctx, `select exists (select from pg_catalog.pg_attribute where attrelid = pg_catalog.to_regclass($1) and attname = 'version')`,
		s.table.Kept("outbox_relay_leftovers")).Scan(&s.storesVersions)
	return fault.Wrap(err, "read the columns of %s", s.table.Kept("outbox_relay_leftovers"))
}

// withVersion fills in the words of a statement that inserts into the leftovers l. version is that of the new leftover, which replaces
// a waiting one with its id: that belongs to an older version of the row.
func (s *Store) withVersion(text, version string) string {
	if !s.storesVersions {
		return s.sql(text, "{, version}", "", "{, its version}", "", "{on conflict}", "do nothing")
	}
	return s.sql(text, "{, version}", ", version", "{, its version}", ", nullif("+version+", '')", "{on conflict}",
		"do update set version = excluded.version, outcome = excluded.outcome, reason = excluded.reason, event = excluded.event where l.waiting")
}

// beginAhead starts a statement that writes outcomes without moving the checkpoint. If the relay follows rows, it also lists the
// sequences of their messages: see rowread.Marked.
func (s *Store) beginAhead(items []tracker.Item) *statement {
	var sequences []uint64
	for _, item := range items {
		if item.Sequence > 0 && s.table.Columns.FollowsRows {
			sequences = append(sequences, item.Sequence)
		}
	}
	if len(sequences) == 0 {
		return s.begin(stay, pgx.NamedArgs{})
	}
	s.version = ""
	return s.begin(`with advanced as (update {checkpoints} set `+postgres.AssignMarkedAhead("@sequences")+`
		where slot = @slot and epoch = @epoch returning slot, ctid)`, pgx.NamedArgs{"sequences": sequences})
}

// afterOwnWrite is the version of a leftover whose row this statement has written in vain. A trigger that reverts the marker
// can change other columns, which makes no new event.
const afterOwnWrite = `case when version <> '' then pg_catalog.split_part(version, '/', 1) || '/' || pg_catalog.pg_current_xact_id()::xid end`

// stateForList returns a state of the row e, which is mapping.Changed if the row lacks the version of its line u in a list.
func stateForList(m mapping.Table, state string) string {
	if !m.ChecksVersions() {
		return state
	}
	return mapping.StateUnless(state, m.HasVersion("u.version"))
}

// addComparison has the statement report which of the rows lacked these versions before it wrote them.
func (q *statement) addComparison(table outbox.Table, ids, versions []string) {
	l := table.NewList(q.args, "compared", ids)
	l.Add("version", versions)
	q.results += `, array(select ` + table.Known("u.id") + ` from ` + l.Unnested() + `, lateral (` + l.Found(table.Mapping().HasVersion("u.version")+" as same") + `) as r where not same)`
	q.dest = append(q.dest, &q.changed)
}

// maxChanged bounds the ids that TakeChanged returns, and maxWrites the transactions that HasWritten knows.
const (
	maxChanged = 100
	maxWrites  = 1 << 14
)

// noteWrites keeps the results of a statement that are about versions.
func (s *Store) noteWrites(q *statement) {
	s.changed = append(s.changed, q.changed[:min(len(q.changed), maxChanged-len(s.changed))]...)
	if q.xid != 0 {
		s.writes = append(s.writes[max(0, len(s.writes)+1-maxWrites):], q.xid)
	}
}

// askForXID has the statement return its transaction, if the relay follows rows.
func (q *statement) askForXID() {
	if q.store.table.Columns.FollowsRows {
		q.results += `, coalesce(pg_catalog.pg_current_xact_id_if_assigned()::xid, '0')`
		q.dest = append(q.dest, &q.xid)
	}
}

// TakeChanged returns the ids of some rows that no longer gave the messages of their stored events, since the last call.
func (s *Store) TakeChanged() []string {
	changed := s.changed
	s.changed = nil
	return changed
}

// HasWritten reports whether a transaction is one of the latest in which this store has marked rows that the relay follows.
func (s *Store) HasWritten(xid uint32) bool { return slices.Contains(s.writes, xid) }
