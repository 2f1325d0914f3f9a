package whole

import (
	"slices"
	"time"
)

// snapshot is a copy of the database's disk.
type snapshot struct {
	postgres database
	tables   fromTable
	recent   recentList
}

// snapshotOrRestore takes a snapshot, or restores the one that was taken. mu is held.
func (h *history) snapshotOrRestore() {
	switch p := h.w.postgres; {
	case h.snapshot != nil:
		h.restore()
	case p.slot != nil:
		h.w.tell("a snapshot is taken with %d events", len(p.rows))
		p.rows = slices.Clone(p.rows)
		p.slot = new(*p.slot)
		p.checkpoint = new(*p.checkpoint)
		h.snapshot = &snapshot{postgres: p, tables: h.tables, recent: h.recent.clone()}
		h.snapshot.tables.parts = slices.Clone(h.tables.parts)
	}
}

// restore ends all connections to Postgres, and replaces its disk. The application writes before any relay is back.
func (h *history) restore() {
	h.w.tell("the snapshot is restored")
	h.w.rare["a snapshot was restored"]++
	for _, c := range h.conns {
		if c.postgres {
			c.cut(false)
		}
	}
	h.down = true
	h.mu.Unlock()
	time.Sleep(time.Second) // statements that were under way end on the old disk
	h.lock()
	h.down = false
	for i := range h.snapshot.postgres.rows { // a row that came from the table meanwhile keeps its place in the stream
		h.snapshot.postgres.rows[i].healed = h.w.postgres.rows[i].healed
	}
	h.w.postgres = h.snapshot.postgres
	h.tables = h.snapshot.tables
	h.recent = h.snapshot.recent
	h.reader = nil
	h.snapshot = nil
	h.w.commit(1 + h.w.IntN(5))
	h.moved.Broadcast()
}
