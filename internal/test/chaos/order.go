package chaos

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"
)

// wishKey is what a message shows of the wish that it grants: a replay's has the
// run in its id, one that failed before has the transaction in its position.
type wishKey struct {
	id, run string
	end     pglogrepl.LSN // 0 for a replay: a run has each row once
}

func (w wish) key() wishKey {
	if w.run != "" {
		return wishKey{id: w.id, run: w.run}
	}
	return wishKey{id: w.id, end: w.end}
}

// stream looks for duplicates, messages without an event, changed bodies and disorder. Only an
// event's first message counts for the order.
func (c *checker) stream() {
	ranks := ranking{order: -1}
	for i := range c.messages {
		m := &c.messages[i]
		id, run, _ := strings.Cut(withoutSweep(m.id), ":")
		at, committed := c.place[id]
		seen := c.slotOf(at, committed, wishKey{id: id, run: run})
		switch {
		case seen == nil:
			c.found.add(phantom, "message %d bears id %q, which was never committed", m.sequence, m.id)
			continue
		case m.body != c.events[at].body:
			c.found.add(altered, "message %d, event %s, has another body than its row", m.sequence, m.id)
		}
		if first := *seen; first != nil {
			c.found.add(duplicate, "message %d, stored at %s, bears id %s, as message %d does (stored %s later)",
				m.sequence, clock(m.stored), m.id, first.sequence, m.stored.Sub(first.stored))
			continue
		}
		*seen = m
		c.rank(m, &c.events[at], run, &ranks)
	}
}

// withoutSweep returns a message's id without the suffix that the sweep gives it.
func withoutSweep(id string) string {
	id, _, _ = strings.Cut(id, ":sweep-")
	return id
}

// slotOf is where the first message of an event, or of its replay, is kept; nil
// where there is no such thing.
func (c *checker) slotOf(at int, committed bool, key wishKey) **message {
	if !committed {
		return nil
	}
	if key.run == "" {
		return &c.first[at]
	}
	if i, wished := c.wished[key]; wished {
		return &c.granted[i]
	}
	return nil
}

// clock is a time as the servers' logs have it.
func clock(t time.Time) string { return t.UTC().Format("15:04:05.000000") }

// ranking is what the messages up to one were.
type ranking struct {
	order   int // of the newest
	newest  *message
	number  uint64 // of the last one from a table
	table   string
	tableID string
}

// rank checks whether a message is where it should be.
func (c *checker) rank(m *message, e *event, run string, ranks *ranking) {
	commit, ordinal, told := parsePosition(m.position)
	fromTable := told && commit == 0
	order, end := e.order, e.end
	switch {
	case m.id != withoutSweep(m.id):
		if !c.needsSweep(e) {
			c.found.add(disorder, "message %d, stored at %s, event %s, comes from the sweep, and the slot has it at %s", m.sequence, clock(m.stored), m.id, e.inserted)
		}
		return
	case fromTable && run == "":
		c.rankTable(m, e, ordinal, ranks)
		return
	case run != "" || e.rejected || e.large && c.endOf(commit) != end:
		key := wishKey{id: e.id, run: run}
		if run == "" {
			key.end = c.endOf(commit)
		}
		i, wished := c.wished[key]
		if !wished {
			c.found.add(disorder, "message %d, event %s, stands where nobody asked for it: %q", m.sequence, m.id, m.position)
			return
		}
		order, end = c.wishes[i].order, c.wishes[i].end
	}
	c.since[m] = end
	switch {
	case told && c.endOf(commit) != end:
		c.found.add(disorder, "message %d, event %s, says position %s, and its transaction ends at %s", m.sequence, m.id, m.position, end)
	case order < ranks.order:
		c.found.add(disorder, "message %d, stored at %s, event %s, was committed before event %s, which stands before it as message %d, stored at %s",
			m.sequence, clock(m.stored), m.id, ranks.newest.id, ranks.newest.sequence, clock(ranks.newest.stored))
	}
	if order > ranks.order {
		ranks.order, ranks.newest = order, m
	}
}

// rankTable checks whether a message had to come from the table: its event was
// committed before a slot began, or skipped by the publication, or failed
// before.
func (c *checker) rankTable(m *message, e *event, number uint64, ranks *ranking) {
	if e.rejected || e.large || c.wasLocked(e) {
		return
	}
	c.since[m] = e.end
	if !c.unheard(e) {
		c.found.add(disorder, "message %d, event %s, comes from the table, and the slot has it at %s", m.sequence, m.id, e.inserted)
	} else if number == ranks.number+1 && e.table == ranks.table && compareIDs(e.created+m.id, ranks.tableID) < 0 {
		c.found.add(disorder, "message %d, event %s, comes from the table behind %s", m.sequence, m.id, ranks.tableID)
	}
	ranks.number, ranks.table, ranks.tableID = number, e.table, e.created+m.id
}

// compareIDs orders ids of one length, and integers.
func compareIDs(a, b string) int { return cmp.Or(cmp.Compare(len(a), len(b)), cmp.Compare(a, b)) }

// needsSweep reports whether the sweep may publish a row that no editor has changed: the slot or the read missed it, or it failed and was fixed.
func (c *checker) needsSweep(e *event) bool {
	return c.unheard(e) || e.rejected || slices.Contains(c.renamed, e.table) || c.wasLocked(e)
}

// wasLocked reports whether the relay may have skipped the event's row, because a migration had locked one of several tables.
// If that lock also stops a sweep, a backfill of the table publishes the row before the next sweep can.
func (c *checker) wasLocked(e *event) bool {
	return slices.ContainsFunc(c.locked, func(g gap) bool { return g.from < e.end && e.end <= g.to })
}

// unheard reports whether a slot could not bring the event.
func (c *checker) unheard(e *event) bool {
	return slices.ContainsFunc(c.begins, func(begin pglogrepl.LSN) bool { return e.end <= begin }) ||
		slices.ContainsFunc(c.gaps, func(g gap) bool { return g.from <= e.inserted && e.inserted < g.to })
}

// endOf is where the transaction ends whose commit record begins there.
func (c *checker) endOf(commit pglogrepl.LSN) pglogrepl.LSN {
	i, _ := slices.BinarySearchFunc(c.ends, commit, func(end, commit pglogrepl.LSN) int {
		if end <= commit {
			return -1
		}
		return cmp.Compare(end, commit)
	})
	if i == len(c.ends) {
		return 0
	}
	return c.ends[i]
}

// parsePosition parses timeline/commit/ordinal.
func parsePosition(text string) (commit pglogrepl.LSN, ordinal uint64, ok bool) {
	var timeline, high, low uint64
	n, _ := fmt.Sscanf(text, "%d/%X/%X/%d", &timeline, &high, &low, &ordinal)
	return pglogrepl.LSN(high<<32 | low), ordinal, n == 4
}
