package checkpoint

// This file has the statements on outbox_relay_holds. record.HoldEntry explains the terms.
//
// The rows of the outbox decide whether an entry still counts, since operators retry and delete rows without touching this table.
// An entry has a commit_lsn if and only if its event is an unpublished follower. AddFollowers stores the follower's position there.
// Other statements store 0/0, which only flags the entry.

import (
	"context"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// appendToHolds adds entries at the ends of their holds. It must be followed by an action for a conflict, and a parenthesis.
const appendToHolds = `,
	appended as (insert into {holds} as h (outbox, id, aggregate, place, commit_lsn, ordinal)
		select distinct on (u.outbox, u.id) u.outbox, u.id, u.aggregate,
			u.number + greatest((select max(place) from {holds} where outbox = u.outbox::regclass and aggregate = u.aggregate), 0),
			nullif(u.commit_lsn, '')::pg_lsn, nullif(u.ordinal, 0)
		from advanced, unnest(@hold_outboxes::oid[], @hold_ids::text[], @hold_aggregates::bigint[], @hold_commits::text[], @hold_ordinals::bigint[])
			with ordinality as u(outbox, id, aggregate, commit_lsn, ordinal, number)
		order by u.outbox, u.id, u.number on conflict (outbox, id) `

// keepPlace lets an event that is parked again keep its place, unless its row has been given another aggregate. The event may
// have become a follower, or have ceased to be one.
const keepPlace = `do update set aggregate = excluded.aggregate,
			place = case when h.aggregate = excluded.aggregate then h.place else excluded.place end,
			commit_lsn = case when excluded.commit_lsn is not null then coalesce(h.commit_lsn, excluded.commit_lsn) end
		where h.aggregate <> excluded.aggregate or (h.commit_lsn is null) <> (excluded.commit_lsn is null))`

// addHolds makes the statement list the parked events that hold or follow.
func (q *statement) addHolds(items []tracker.Item) {
	var entries []record.HoldEntry
	for _, item := range items {
		if item.Outcome == tracker.Parked && item.Rejected.Hold != nil {
			isFollower := fault.ParkedAsFollower.Begins(item.Rejected.Reason)
			entries = append(entries, record.HoldEntry{Aggregate: *item.Rejected.Hold, ID: string(item.ID), IsFollower: isFollower})
		}
	}
	if len(entries) > 0 {
		q.text += q.store.sql(appendToHolds + keepPlace)
		maps.Copy(q.args, q.store.makeHoldArguments(entries))
	}
}

// makeHoldArguments returns the arguments of a statement that changes holds.
func (s *Store) makeHoldArguments(entries []record.HoldEntry) pgx.NamedArgs {
	s.hasNoHolds = false
	var outboxes []uint32
	var ids, commits []string
	var aggregates []int64
	var ordinals []uint64
	for _, entry := range entries {
		_, ownID := s.table.Identify(entry.ID)
		outboxes = append(outboxes, entry.Aggregate.Table)
		ids = append(ids, ownID)
		aggregates = append(aggregates, entry.Aggregate.Digest)
		commit := ""
		if entry.IsFollower {
			commit = entry.Position.Commit.String()
		}
		commits = append(commits, commit)
		ordinals = append(ordinals, entry.Position.Ordinal)
	}
	return pgx.NamedArgs{"hold_outboxes": outboxes, "hold_ids": ids, "hold_aggregates": aggregates, "hold_commits": commits, "hold_ordinals": ordinals}
}

// AddFollowers adds followers to their holds before the checkpoint reaches them. It leaves out those whose ids have an entry already,
// and returns the ids of the others.
func (s *Store) AddFollowers(ctx context.Context, followers []record.HoldEntry) (listed []string, _ error) {
	return s.changeHolds(ctx, appendToHolds+`do nothing returning outbox, id)`, "appended", followers)
}

// isReached is the condition that the checkpoint has reached the event of entry h. Until then, matching needs a follower's position
// after a crash. A position before the confirmed LSN or beyond the end of WAL is from another slot or cluster.
var isReached = `(select (h.commit_lsn, h.ordinal) > (c.commit_lsn, c.ordinal)
				and h.commit_lsn between c.confirmed_lsn and pg_catalog.pg_current_wal_insert_lsn()
			from (select * from {checkpoints}` + postgres.WhereSlot("@slot") + `) as c) is not true`

// removeFromHolds deletes the entries that the checkpoint has reached.
var removeFromHolds = `,
	removed as (delete from {holds} where ctid = any (array(select h.ctid
			from advanced,
				unnest(@hold_outboxes::oid[], @hold_ids::text[]) as u(outbox, id),
				lateral (select ctid, * from {holds} where outbox = u.outbox::regclass and id = u.id offset 0) as h
			where ` + isReached + `))
		returning outbox, id)`

// changeHolds runs a statement on the entries, if this relay still owns the checkpoint. It returns the ids from the
// statement's CTE of that name.
func (s *Store) changeHolds(ctx context.Context, text, cteName string, entries []record.HoldEntry) ([]string, error) {
	var outboxes []uint32
	var ids []string
	q := s.begin(stay+text, s.makeHoldArguments(entries))
	q.results = `, array(select outbox::oid from ` + cteName + `), array(select id from ` + cteName + `)`
	q.dest = []any{&outboxes, &ids}
	if err := q.runClaimed(ctx); err != nil {
		return nil, err
	}
	tables := s.indexTables()
	for i, id := range ids {
		ids[i] = tables[outboxes[i]].Naming.Name(id)
	}
	return ids, nil
}

// indexTables returns the relay's tables by their OIDs.
func (s *Store) indexTables() map[uint32]*outbox.Table {
	tables := map[uint32]*outbox.Table{}
	for _, table := range s.table.All() {
		tables[table.Layout.OID] = &table
	}
	return tables
}

// ListHeldAggregates returns the aggregates that have a hold. With OUTBOX_AFTER_PUBLISH=keep, none has.
func (s *Store) ListHeldAggregates(ctx context.Context) ([]event.Aggregate, error) {
	if s.table.Mode == outbox.Keep {
		return nil, nil
	}
	rows, _ := s.conn.Query(ctx, s.sql(`select distinct outbox::oid, aggregate as held_aggregate from {holds} where outbox = any ($1::oid[]::regclass[])`),
		s.tableOIDs())
	aggregates, err := pgx.CollectRows(rows, pgx.RowToStructByPos[event.Aggregate])
	return aggregates, s.explain("read the holds of the", err)
}

// ReadHolds returns the holds for a session that begins after the given position.
func (s *Store) ReadHolds(ctx context.Context, after event.Position) (holds record.Holds, err error) {
	holds.Aggregates, err = s.ListHeldAggregates(ctx)
	s.hasNoHolds = err == nil && len(holds.Aggregates) == 0
	if err != nil || s.hasNoHolds {
		return holds, err
	}
	rows, _ := s.conn.Query(ctx, s.sql(`select outbox::oid, id, commit_lsn::text as listed_commit from {holds}
		where outbox = any ($1::oid[]::regclass[]) and (commit_lsn, ordinal) > ($2::pg_lsn, $3::bigint)
			and commit_lsn <= pg_catalog.pg_current_wal_insert_lsn()`), s.tableOIDs(), after.Commit.String(), after.Ordinal)
	holds.Followers = record.ListedFollowers{}
	tables := s.indexTables()
	var table uint32
	var id, commit string
	_, err = pgx.ForEachRow(rows, []any{&table, &id, &commit}, func() (err error) {
		holds.Followers[tables[table].Naming.Name(id)], err = postgres.ParseLSN(commit)
		return err
	})
	return holds, s.explain("read the holds of the", err)
}

// readEntries returns the first entries of the aggregates' holds, in order, up to the number that limits has for each.
func (s *Store) readEntries(ctx context.Context, limits map[event.Aggregate]int) ([]record.HoldEntry, error) {
	var outboxes []uint32
	var digests []int64
	var counts []int
	for aggregate, limit := range limits {
		outboxes = append(outboxes, aggregate.Table)
		digests = append(digests, aggregate.Digest)
		counts = append(counts, limit)
	}
	rows, _ := s.conn.Query(ctx, s.sql(`select u.outbox, u.aggregate, h.id as held_id
		from unnest($1::oid[], $2::bigint[], $3::int[]) as u(outbox, aggregate, wanted),
			lateral (select id, place from {holds} where outbox = u.outbox::regclass and aggregate = u.aggregate order by place, id limit u.wanted) as h
		order by h.place, h.id`), outboxes, digests, counts)
	entries, err := s.collectEntries(rows)
	if err != nil {
		return nil, err
	}
	return entries, s.addStates(ctx, entries)
}

// collectEntries reads entries from the columns outbox, aggregate and id.
func (s *Store) collectEntries(rows pgx.Rows) ([]record.HoldEntry, error) {
	tables := s.indexTables()
	entries, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (entry record.HoldEntry, _ error) {
		if err := row.Scan(&entry.Aggregate.Table, &entry.Aggregate.Digest, &entry.ID); err != nil {
			return entry, err
		}
		entry.ID = tables[entry.Aggregate.Table].Naming.Name(entry.ID)
		return entry, nil
	})
	return entries, s.explain("read the holds of the", err)
}

func listIDs(entries []record.HoldEntry) []string {
	ids := make([]string, len(entries))
	for i, entry := range entries {
		ids[i] = entry.ID
	}
	return ids
}

// HoldsPage is how many aggregates one call of FindUnblocked should get, and how many finished entries one statement removes.
const HoldsPage = 1000

// TrimHolds returns the first entries of the aggregates' holds, up to the number that limits has for each. It deletes the finished
// entries that it meets. An aggregate whose hold is empty then is missing from the result.
//
// Before it deletes the entries of followers whose rows were deleted unpublished, it passes their ids to reportLost.
func (s *Store) TrimHolds(
	ctx context.Context, limits map[event.Aggregate]int, reportLost func(ids []string) error,
) (map[event.Aggregate][]record.HoldEntry, error) {
	holds := map[event.Aggregate][]record.HoldEntry{}
	for wanted := limits; len(wanted) > 0; {
		entries, err := s.readEntries(ctx, wanted)
		if err != nil {
			return nil, err
		}
		if err := s.findLostAmong(ctx, entries, reportLost); err != nil {
			return nil, err
		}
		removed, err := s.removeFinished(ctx, entries)
		if err != nil {
			return nil, err
		}
		trimmed := map[event.Aggregate]int{}
		for _, entry := range entries {
			if removed[entry.ID] {
				trimmed[entry.Aggregate] = limits[entry.Aggregate] + HoldsPage/len(wanted)
			}
		}
		for _, entry := range entries {
			if trimmed[entry.Aggregate] == 0 && len(holds[entry.Aggregate]) < limits[entry.Aggregate] {
				holds[entry.Aggregate] = append(holds[entry.Aggregate], entry)
			}
		}
		wanted = trimmed
	}
	return holds, nil
}

// removeFinished deletes the finished ones among the entries, and returns the ids that it has deleted.
func (s *Store) removeFinished(ctx context.Context, entries []record.HoldEntry) (map[string]bool, error) {
	finished := slices.DeleteFunc(slices.Clone(entries), func(entry record.HoldEntry) bool { return !entry.State.IsOver() })
	if len(finished) == 0 {
		return nil, nil
	}
	ids, err := s.changeHolds(ctx, removeFromHolds, "removed", finished)
	removed := map[string]bool{}
	for _, id := range ids {
		removed[id] = true
	}
	return removed, err
}

// FindUnblocked returns those of the aggregates whose hold doesn't begin with a blocking event. Each has the id of its first entry,
// or an empty id if its hold is empty. FindUnblocked only reads.
func (s *Store) FindUnblocked(ctx context.Context, aggregates []event.Aggregate) (map[event.Aggregate]string, error) {
	limits := map[event.Aggregate]int{}
	unblocked := map[event.Aggregate]string{}
	for _, aggregate := range aggregates {
		limits[aggregate] = 1
		unblocked[aggregate] = ""
	}
	entries, err := s.readEntries(ctx, limits)
	if err != nil {
		return nil, err
	}
	for _, first := range entries {
		unblocked[first.Aggregate] = first.ID
		if first.State == record.Blocking {
			delete(unblocked, first.Aggregate)
		}
	}
	return unblocked, nil
}
