package whole

// In a mix with Holds, the events have aggregates. The large event is parked, and later ones of its aggregate become followers,
// until an operator retries or deletes it.

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"outbox-relay/internal/event"
)

// largeAggregate is the aggregate of the large event, and of half of the others.
const largeAggregate = "a"

// holding is the part of a row that matters for holds.
type holding struct {
	aggregate string
	// isFollower is true if the row's last failure says that it is parked behind another.
	isFollower bool
	retries    int
	// isSortedByID is true once a backfill or sweep has listed the row, which may then leave the order of commits.
	isSortedByID bool
}

// holdEntry is a row of outbox_relay_holds. The database has them in the order of their places.
type holdEntry struct {
	aggregate event.Aggregate
	id        string
	position  event.Position
}

func (w *world) drawAggregate(id string) string {
	if id == large || w.one(2) {
		return largeAggregate
	}
	return "b"
}

// isLeftParked reports whether a mix with Holds still has a parked row.
func (w *world) isLeftParked() bool {
	return w.mix.Holds && slices.ContainsFunc(w.postgres.rows, func(r row) bool { return r.status == "failed" })
}

// resolveLarge acts as the operator, if the large event is parked. A retry without a higher limit fails again.
func (h *history) resolveLarge() {
	w := h.w
	r := w.postgres.row(large)
	if r == nil || r.status != "failed" {
		return
	}
	if w.one(3) {
		w.tell("%s is deleted", large)
		r.status = deleted
		return
	}
	w.isLimitRaised = w.isLimitRaised || w.calm() || w.one(2)
	w.tell("%s is retried; the limit is raised: %t", large, w.isLimitRaised)
	r.status = "pending"
	r.retries++
	r.healed = true
	prefix := event.RequestPrefix(h.outbox[0].oid)
	request := fmt.Appendf(nil, `{"retry": [{"id": %q, "attempt": %d}]}`, large, r.retries)
	p := &w.postgres
	p.notes = append(slices.Clip(p.notes), note{p.wal + 8, time.Now(), prefix, string(h.sign(prefix, noteXID, request))})
	p.wal += 16
	h.moved.Broadcast()
}

// sign returns the content of a logical message with its signature, as outbox_emit and outbox_relay_ask write it.
func (s *servers) sign(prefix string, xid uint32, content []byte) []byte {
	inner := sha256.Sum256(slices.Concat(s.secret, fmt.Appendf(nil, "%s %d ", prefix, xid), content))
	signature := sha256.Sum256(slices.Concat(s.secret, inner[:]))
	return slices.Concat(fmt.Appendf(nil, "%x ", signature), content)
}

// judgeAggregateOrder checks that the first table's events of the large event's aggregate are stored in commit order.
func (w *world) judgeAggregateOrder() string {
	before := 0
	for _, e := range w.postgres.rows {
		table, _ := e.own()
		at := w.findMessages(e)
		if e.aggregate != largeAggregate || table != 0 || e.status == emitted || e.touched || e.isSortedByID || len(at) == 0 {
			continue
		}
		if at[0] < before {
			return e.id + " has overtaken an earlier event of its aggregate"
		}
		before = at[0]
	}
	return ""
}

// holdStatements are those on outbox_relay_holds. The advance of the checkpoint calls appendHolds, too.
var holdStatements = []model{
	{" as held_aggregate ", (*statementCall).listHeldAggregates},
	{" as listed_commit ", (*statementCall).listFollowersAhead},
	{" as held_id", (*statementCall).readHoldEntries},
	{" as lost_id ", none},  // No history deletes a follower.
	{" as first_id", none},  // Each parked event has an entry.
	{" as entry_id ", none}, // No history begins with holds.
	{"do nothing returning outbox, id)", changeHolds((*statementCall).appendHolds)},
	{"removed as (delete from", changeHolds((*statementCall).removeHolds)},
}

func (s *statementCall) listHeldAggregates() (rows [][]any) {
	seen := map[event.Aggregate]bool{}
	for _, entry := range s.w.postgres.holds {
		if !seen[entry.aggregate] {
			seen[entry.aggregate] = true
			rows = append(rows, []any{entry.aggregate.Table, entry.aggregate.Digest})
		}
	}
	return rows
}

func (s *statementCall) listFollowersAhead() (rows [][]any) {
	after := event.Position{Commit: parse(s.value(1)), Ordinal: uint64(s.value(2).(int64))}
	for _, entry := range s.w.postgres.holds {
		if entry.position.Compare(after) > 0 {
			rows = append(rows, []any{entry.aggregate.Table, entry.id, entry.position.Commit.String()})
		}
	}
	return rows
}

func (s *statementCall) readHoldEntries() (rows [][]any) {
	left := map[event.Aggregate]int32{}
	for i, table := range s.value(0).([]any) {
		left[event.Aggregate{Table: table.(uint32), Digest: s.value(1).([]any)[i].(int64)}] = s.value(2).([]any)[i].(int32)
	}
	for _, entry := range s.w.postgres.holds {
		if left[entry.aggregate] > 0 {
			left[entry.aggregate]--
			rows = append(rows, []any{entry.aggregate.Table, entry.aggregate.Digest, entry.id})
		}
	}
	return rows
}

// changeHolds returns the answer to a statement that changes entries if the client has claimed the checkpoint.
func changeHolds(how func(*statementCall) []holdEntry) func(*statementCall) [][]any {
	return func(s *statementCall) [][]any {
		outboxes := []uint32{}
		ids := []string{}
		if s.param(" and epoch = ").(int64) != int64(s.w.postgres.epoch) {
			return [][]any{{"", outboxes, ids}}
		}
		for _, entry := range how(s) {
			outboxes = append(outboxes, entry.aggregate.Table)
			ids = append(ids, entry.id)
		}
		return [][]any{{s.ctid(), outboxes, ids}}
	}
}

func (p *database) findHoldEntry(table uint32, id string) int {
	return slices.IndexFunc(p.holds, func(entry holdEntry) bool { return entry.aggregate.Table == table && entry.id == id })
}

func (s *statementCall) appendHolds() (appended []holdEntry) {
	p := &s.w.postgres
	arrays := s.params("\t\tfrom advanced, unnest(")
	for i, id := range texts(arrays[1]) {
		entry := holdEntry{
			aggregate: event.Aggregate{Table: arrays[0].([]any)[i].(uint32), Digest: arrays[2].([]any)[i].(int64)},
			id:        id,
		}
		if commit := arrays[3].([]any)[i]; commit != "" {
			entry.position = event.Position{Commit: parse(commit), Ordinal: uint64(arrays[4].([]any)[i].(int64))}
		}
		if p.findHoldEntry(entry.aggregate.Table, id) < 0 {
			s.w.tell("%s joins its hold", id)
			p.holds = append(p.holds, entry)
			appended = append(appended, entry)
		}
	}
	return appended
}

func (s *statementCall) removeHolds() (removed []holdEntry) {
	p := &s.w.postgres
	arrays := s.params("\t\t\t\tunnest(")
	for i, id := range texts(arrays[1]) {
		at := p.findHoldEntry(arrays[0].([]any)[i].(uint32), id)
		if at < 0 {
			continue
		}
		entry := p.holds[at]
		if entry.position.Compare(p.checkpoint.Position) <= 0 || entry.position.Commit < p.checkpoint.Confirmed {
			s.w.tell("%s leaves its hold", id)
			p.holds = slices.Delete(p.holds, at, at+1)
			removed = append(removed, entry)
		}
	}
	return removed
}
