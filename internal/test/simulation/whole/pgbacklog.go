package whole

import (
	"slices"
	"strings"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
)

// fromTable is what the relay's own tables have about rows that are published from the table.
type fromTable struct {
	exported []row             // as the snapshot of the new slot shows them
	parts    []part            // of the backlog's list
	listed   bool              // the list is complete
	batch    record.TableBatch // that was announced last
}

// part is a part of the backlog's list.
type part struct {
	ids   []string
	taken int // how many of them were announced
}

// tableStatements are those about rows that are published from the table.
var tableStatements = []model{
	{" as last_writer", (*statementCall).readWriter},
	{"as left_over", (*statementCall).readBacklog},
	{`older as (delete from "public"."outbox_relay_backlog"`, change(func(s *statementCall, _ *record.Checkpoint) {
		s.tables.parts, s.tables.listed = nil, false
	})},
	{"added as (insert into", change(func(s *statementCall, _ *record.Checkpoint) {
		s.tables.parts = append(s.tables.parts, part{ids: texts(s.params("select slot, ")[1])})
	})},
	{"set backlog_end = backfilled + ", change(func(s *statementCall, _ *record.Checkpoint) { s.tables.listed = true })},
	{" as is_listed", (*statementCall).left},
	{"select part, ids[taken + 1:]", (*statementCall).nextPart},
	{"announced as (", change((*statementCall).announce)},
	{"select kind, coalesce(run, ''), ids, done", (*statementCall).readBatch},
	{"set phase = 'streaming', backlog_end = null", change(func(s *statementCall, cp *record.Checkpoint) {
		cp.Phase, s.tables = record.Streaming, fromTable{}
	})},
	{"set phase = $1, format = 2, system_identifier", change((*statementCall).renew)},
	{"pg_drop_replication_slot(slot_name)", (*statementCall).dropSlot},
	{"as event_size from unnest(", (*statementCall).lookUp},
	{"select r.* from unnest(", (*statementCall).lookUp},
}

func texts(values any) (list []string) {
	for _, v := range values.([]any) {
		list = append(list, v.(string))
	}
	return list
}

// readBacklog returns the ids of the rows that are pending in the connection's snapshot, and not known by other means.
func (s *statementCall) readBacklog() [][]any {
	known := texts(s.params(") as pending")[0])
	var ids []string
	for _, r := range s.rows() {
		if s.pending(r) && r.isDue() && !slices.ContainsFunc(known, func(id string) bool { return originalName(id) == r.id }) {
			_, id := r.own()
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	var result [][]any
	for _, id := range ids {
		result = append(result, []any{id})
	}
	return result
}

// readWriter returns the transaction that has last written a row.
func (s *statementCall) readWriter() [][]any {
	r := s.w.postgres.row(tables[s.table()].ids + texts(s.value(0))[0])
	return [][]any{{[]uint32{r.xmin}}}
}

// left returns how many rows of the list are still to be announced.
func (s *statementCall) left() [][]any {
	left := int64(0)
	for _, p := range s.tables.parts {
		left += int64(len(p.ids) - p.taken)
	}
	return [][]any{{left, s.tables.listed}}
}

func (s *statementCall) nextPart() [][]any {
	for i, p := range s.tables.parts {
		if p.taken < len(p.ids) {
			return [][]any{{i + 1, p.ids[p.taken:]}}
		}
	}
	return nil
}

func (s *statementCall) readBatch() [][]any {
	b := s.tables.batch
	if b.Source == "" {
		return nil
	}
	return [][]any{{string(b.Source), b.Run, b.IDs, b.Done, b.End.Commit.String(), int64(b.End.Ordinal), b.Versions}}
}

// announce records the batch that is published next. Its rows are not in the order of commits.
func (s *statementCall) announce(*record.Checkpoint) {
	values := s.params("select slot, ")
	b := record.TableBatch{Source: record.Source(values[0].(string)), Run: values[1].(string), IDs: texts(values[2])}
	b.End = event.Position{Commit: parse(values[3]), Ordinal: uint64(values[4].(int64))}
	if s.w.mix.Rows {
		b.Versions = texts(values[5])
	}
	if s.tables.batch = b; strings.Contains(s.sql, "taken as (update") {
		s.tables.parts[s.param("b.part = ").(int32)-1].taken += len(b.IDs)
	}
	for _, id := range b.IDs {
		r := s.w.postgres.row(id)
		r.healed = true
		r.isSortedByID = r.isSortedByID || b.Source == record.Backfill || b.Run != ""
	}
}

// renew makes the checkpoint one of a new slot.
func (s *statementCall) renew(cp *record.Checkpoint) {
	cp.Phase, cp.Position, cp.Confirmed = record.Phase(s.param("phase = ").(string)), event.Position{}, 0
	cp.Sequence, cp.MessageID, cp.Bound = uint64(s.param("stream_sequence = ").(int64)), s.param("message_id = nullif(").(string), int(s.param("unrecorded_bound = ").(int32))
	cp.Foreign = cp.Foreign || s.param("foreign_seen or ").(bool)
	s.tables.batch, s.tables.listed = record.TableBatch{}, false
	s.recent.trim(uint64(s.param("first_sequence > ").(int64)))
}

func (s *statementCall) dropSlot() [][]any {
	if s.param(" and epoch = ").(int64) != int64(s.w.postgres.epoch) {
		return [][]any{{"", false}}
	}
	dropped := s.w.postgres.slot != nil && s.reader == nil
	if dropped {
		s.w.postgres.slot = nil
	}
	return [][]any{{s.ctid(), dropped}}
}

// lookUp returns columns of the rows with the listed ids.
func (s *statementCall) lookUp() (result [][]any) {
	for _, id := range texts(s.param("unnest(")) {
		r := s.w.postgres.row(tables[s.table()].ids + id)
		if r == nil || r.status == emitted || r.status == deleted || r.isInvisible || r.columns()["id"] != id {
			continue
		}
		values := r.columns()
		var found []any
		for _, f := range s.types.Fields {
			switch value, ok := values[f.Name]; {
			case f.Name == "retried_attempts":
				found = append(found, r.retries)
			case f.Name == "is_follower":
				found = append(found, r.status == "failed" && r.isFollower && r.isDue())
			case f.Name == "event_size":
				found = append(found, 0)
			case f.Name == "written_by":
				found = append(found, r.xmin)
			case f.Name == "version" && strings.HasPrefix(s.sql, "select r.*"):
				found = append(found, rowversion.Version{Xmin: r.xmin}.String())
			case ok:
				found = append(found, value)
			default:
				found = append(found, nil)
			}
		}
		result = append(result, found)
	}
	return result
}
