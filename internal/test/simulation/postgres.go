package simulation

import (
	"slices"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/event"
	"outbox-relay/internal/recovery"
)

// postgres is a server with an outbox.
type postgres struct {
	server      recovery.Server
	down        bool          // it has failed, and another one is in its place
	wal         pglogrepl.LSN // where it ends
	publication int           // counts how often it was changed; odd: the table isn't in it
	rows        []row         // in the order of their ids, which is that of their commits
	visible     []time.Time   // when each transaction was seen by other sessions, by xid
	log         []change      // what a slot brings, in commit order
	slot        *slot         // nil: there is none
	own         own
}

type row struct {
	id       string
	size     int
	status   string    // pending, published or failed
	deleted  bool      // there is no such row any more
	attempts int       // how often it was asked for again
	xid      uint32    // of the transaction that inserted it
	locked   time.Time // the application holds it until then
	settled  bool      // an outcome was recorded for it
	emitted  bool      // the event has no row: what this says of it, only the checker knows
}

// change is an insert, or a request to publish rows from the table.
type change struct {
	at     event.Position
	xid    uint32
	end    pglogrepl.LSN // of its transaction, if this is the last change in it; otherwise 0
	row    int           // that was inserted; -1: none was
	ask    event.Request
	missed bool // the publication did not have the table
}

type slot struct {
	confirmed pglogrepl.LSN
	saved     pglogrepl.LSN // what is on disk of it: it goes back to this in a crash
	reader    *session      // nil: no relay reads from it
	lost      string        // why nothing can be read from it any more; empty: it can be read
}

// own is what the relay keeps in its own tables.
type own struct {
	checkpoint *record.Checkpoint // it is replaced, never changed
	epoch      int                // of whoever has claimed it last
	older      []older            // earlier checkpoints, the newest last
	batch      record.TableBatch
	backlog    []string // ids that are still to be published from the table
	listed     bool     // the backlog is complete
	leftovers  []tracker.Item
}

type older struct {
	record.Older
	at time.Time
}

// copy returns what a standby or a backup has now. Its slot is not in use.
func (p *postgres) copy() *postgres {
	c := *p
	c.rows, c.visible, c.log = slices.Clone(p.rows), slices.Clone(p.visible), slices.Clip(p.log)
	c.own.older, c.own.leftovers, c.own.backlog = slices.Clone(p.own.older), slices.Clone(p.own.leftovers), slices.Clip(p.own.backlog)
	if p.slot != nil {
		c.slot = &slot{confirmed: p.slot.confirmed, saved: p.slot.confirmed, lost: p.slot.lost}
	}
	return &c
}

// saveSlot writes the slot to disk.
func (p *postgres) saveSlot() {
	if p.slot != nil {
		p.slot.saved = p.slot.confirmed
	}
}

// begin returns the position of a new transaction, and its id.
func (w *world) begin() (at event.Position, xid uint32) {
	p, seen := w.postgres, w.now
	if w.mix.Synchronous {
		seen = seen.Add(w.between(0, 200*time.Millisecond))
	}
	p.visible = append(p.visible, seen)
	at, p.wal = event.Position{Commit: p.wal + 8}, p.wal+16
	return at, uint32(len(p.visible))
}

// commit inserts rows in one transaction.
func (w *world) commit(events int) {
	p := w.postgres
	at, xid := w.begin()
	for range events {
		at.Ordinal++
		r := row{id: w.id(), size: w.size(), status: "pending", xid: xid, emitted: w.emits && w.one(3)}
		switch {
		case r.emitted:
			r.id = w.nextID()
			w.rare["an event had no row"]++
		case w.mix.Locks && w.one(4):
			r.locked = w.now.Add(w.between(0, 5*time.Second))
		}
		p.log = append(p.log, change{at: at, xid: xid, row: len(p.rows), missed: p.publication%2 != 0 && !r.emitted})
		p.rows = append(p.rows, r)
		w.committed++
	}
	p.log[len(p.log)-1].end = p.wal
	w.busy, w.truth.last = true, w.now
	w.tell("a transaction inserts %d events, up to %s", events, p.rows[len(p.rows)-1].id)
}

// ask writes a request to publish rows into WAL.
func (w *world) ask(r event.Request) {
	p := w.postgres
	at, xid := w.begin()
	at.Ordinal = uint64(len(r.IDs)) // each of its rows has one
	p.log = append(p.log, change{at: at, xid: xid, row: -1, ask: r, end: p.wal})
	w.tell("rows are asked for: %v %s", r.IDs, r.Run)
}

// find returns the row with an id; nil: there is none that a session sees at the time.
func (p *postgres) find(id string, now time.Time) *row {
	for i := len(p.rows) - 1; i >= 0; i-- {
		if r := &p.rows[i]; r.id == id && !r.deleted && !r.emitted && !p.visible[r.xid-1].After(now) {
			return r
		}
	}
	return nil
}

// emitted returns what the checker knows of an event without a row.
func (p *postgres) emitted(id string) *row {
	return &p.rows[slices.IndexFunc(p.rows, func(r row) bool { return r.emitted && r.id == id })]
}

// createSlot creates the slot. Events without a row that it doesn't bring are lost unless the stream has them.
func (w *world) createSlot(p *postgres) {
	p.slot = &slot{confirmed: p.wal, saved: p.wal}
	for _, r := range p.rows {
		if r.emitted && r.status == "pending" {
			w.truth.missed[r.id] = true
		}
	}
}

// settle writes outcomes to the rows, or keeps those of rows that the application has locked.
func (w *world) settle(p *postgres, items []tracker.Item) {
	for _, it := range items {
		r := p.find(string(it.ID), w.now)
		if it.Emitted {
			r = p.emitted(string(it.ID))
		}
		switch {
		case r == nil || it.Outcome == tracker.Skipped || r.status != "pending":
		case r.locked.After(w.now):
			w.rare["an outcome had to wait for its row"]++
			p.own.leftovers = append(p.own.leftovers, tracker.Item{ID: []byte(r.id), Outcome: it.Outcome})
			r.settled = true
		case it.Outcome == tracker.Parked:
			r.status, r.settled = "failed", true
		case w.mix.Keep:
			r.settled = true
		default:
			r.status, r.settled, r.deleted = "published", true, w.mix.Delete
		}
	}
}

// advance moves the checkpoint and writes outcomes, both or neither: see package checkpoint.
func (w *world) advance(p *postgres, epoch int, next record.Checkpoint, rows int, items []tracker.Item) bool {
	cp := p.own.checkpoint
	if p.own.epoch != epoch || cp.Position.Compare(next.Position) > 0 {
		return false
	}
	confirm := next.Confirmed
	next.Confirmed = max(cp.Confirmed, confirm)
	p.own.checkpoint = &next
	switch keep := w.mix.Delay; {
	case rows > 0:
		p.own.batch.Done += rows
	case keep > 0 && (next.MessageID != "" || next.Sequence == 0) && (len(p.own.older) == 0 || w.now.Sub(p.own.older[len(p.own.older)-1].at) > keep/16):
		p.own.older = append(p.own.older, older{record.Older{Position: next.Position, Confirmed: confirm, Sequence: next.Sequence, MessageID: next.MessageID}, w.now})
	}
	w.settle(p, items)
	w.tell("the checkpoint is at event %s and %d", next.Position, next.Sequence)
	return true
}

// waits reports whether the row's outcome waits for it.
func (p *postgres) waits(id string) bool {
	return slices.ContainsFunc(p.own.leftovers, func(it tracker.Item) bool { return string(it.ID) == id })
}

// sweep writes the outcomes that have waited for their rows.
func (w *world) sweep(p *postgres) {
	waiting := p.own.leftovers
	p.own.leftovers = nil
	w.settle(p, waiting)
}

// seen reports whether a transaction, and those before it, are visible to other sessions.
func (p *postgres) seen(xid int, now time.Time) bool {
	return !slices.ContainsFunc(p.visible[:xid], func(at time.Time) bool { return at.After(now) })
}
