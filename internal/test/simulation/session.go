package simulation

import (
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/event"
	"outbox-relay/sink/window"
)

// reader takes events from the slot, or from the table, to the chain, and says in which order.
type reader struct {
	begun    bool           // what comes from the table before the first event is published
	done     event.Position // every event up to it is recorded
	position event.Position // of the last event that was added to the tracker
	passed   int            // of the first events, which the stream may already have
	source   record.Source  // why rows are published from the table; empty: events come out of the slot
	barrier  uint64         // the last event that was not sent: nothing behind it is sent before it is recorded
	barred   bool
}

// recorder records outcomes, and confirms LSNs a round later.
type recorder struct {
	batch     record.TableBatch // that is being published from the table, or was last
	confirmed pglogrepl.LSN     // the highest LSN in the checkpoint
	written   time.Time
	waiting   []confirmation
	hurry     bool // somebody waits for an outcome to be recorded
}

type confirmation struct {
	lsn pglogrepl.LSN
	due time.Time
}

// begin creates the parts of the session that run next to its reader.
func (s *session) begin() {
	cp := &s.from.checkpoint
	s.tracker = tracker.New(cp.Sequence, s.from.plan.Confirmed)
	s.reader = reader{done: cp.Position, position: cp.Position, begun: cp.Phase != record.Backfilling && len(s.from.batch.Left()) == 0}
	s.recorder = recorder{confirmed: cp.Confirmed, written: s.relay.w.now}
	s.relay.tasks = append(s.relay.tasks, s.relay.w.spawn(s.chain.run), s.relay.w.spawn(s.record))
}

// read takes each change from the walsender to the stream.
func (s *session) read(t *task) {
	w, p := s.relay.w, s.relay.db
	for c, place := s.receive(p.behind(s.from.plan.Confirmed)); ; c, place = s.receive(place) {
		end := p.wal
		s.doFirst(t)
		switch {
		case c == nil: // a keepalive: nothing was committed up to there that was not read
			s.tracker.Cover(end)
			t.until(func() bool { return place < len(p.log) || w.one(20) })
			continue
		case c.at.Compare(s.reader.done) <= 0:
		case c.row < 0:
			s.request(t, c)
		default:
			s.insert(t, c)
		}
		if c.end != 0 {
			s.tracker.Cover(c.end)
		}
		if w.one(3) {
			t.rest()
		}
	}
}

// insert publishes a row that was inserted.
func (s *session) insert(t *task, c *change) {
	row := s.relay.db.rows[c.row]
	t.until(func() bool { return s.tracker.Len() < bound })
	var index uint64
	if row.emitted {
		index = s.tracker.AddEmitted(c.at, c.xid, []byte(row.id))
	} else {
		index = s.tracker.Add(c.at, c.xid, []byte(row.id))
	}
	if !s.known(index, c.at, row.id) {
		s.publish(t, index, s.event(&row, c.at, ""))
	}
}

// event returns the event of a row. Its payload has the row's size.
func (s *session) event(r *row, at event.Position, run string) *event.Event {
	return &event.Event{ID: []byte(r.id), Run: run, Position: at, Payload: make([]byte, r.size), Commit: s.relay.w.now}
}

// accounted lets the checkpoint pass the messages of others behind the last event.
func (s *session) accounted(w *window.Window) {
	if s.reader.passed >= s.from.found.Proved && len(s.from.unmatched) == 0 {
		sequence, _ := w.Unaccounted()
		s.tracker.Pass(sequence)
	}
}

// known reports whether the stream already has the event that was added last, and says so to the tracker.
func (s *session) known(index uint64, at event.Position, id string) bool {
	s.reader.position = at
	if s.reader.passed >= s.from.found.Proved {
		sequence, stored := s.from.unmatched[id]
		if !stored || at.Commit >= s.from.earlier.End {
			return false
		}
		s.tracker.Stored(index, sequence, true)
		return true
	}
	sequence, stored := s.from.found.Stored[s.reader.passed]
	if s.reader.passed++; stored {
		s.tracker.Stored(index, sequence, s.divides(index))
	}
	return stored
}

// divides reports whether a checkpoint can be at the event, given the order in which earlier sessions stored the
// events.
func (s *session) divides(index uint64) bool {
	first := s.from.found.Overtaken()
	return first < 0 || index < uint64(first) || index+1 >= uint64(s.from.found.Proved)
}

// publish sends the event, or parks it if no message can carry it. What was not sent before it is recorded first.
func (s *session) publish(t *task, index uint64, e *event.Event) {
	fits := func() bool { return len(e.Payload) <= s.relay.limit || len(e.Payload) == uncarried }
	if !fits() {
		s.relay.info(t)
	}
	if !fits() {
		s.passOver(t, index, e.Position.Commit)
		s.park(index, "too large")
		return
	}
	if s.reader.barred {
		s.await(t, s.reader.barrier)
		s.reader.barred = false
	}
	if why := s.chain.publish(t, index, e); why != "" {
		s.passOver(t, index, e.Position.Commit)
		s.park(index, why)
	}
}

// passOver says that the event will not be sent. Its outcome comes after copies of earlier sessions had their time.
func (s *session) passOver(t *task, index uint64, commit pglogrepl.LSN) {
	if s.chain.window.PassedOver(index, commit, t.w.now) {
		t.until(s.chain.open)
	}
	s.reader.barrier, s.reader.barred = index, true
}

// park says that an event can't be published. The row of a replay already says that it was.
func (s *session) park(index uint64, reason string) {
	s.relay.w.rare["an event was parked"]++
	if s.reader.source == record.Replay {
		s.tracker.Skip(index)
		return
	}
	s.tracker.Park(index, &tracker.Rejected{Reason: reason})
}

// stored takes what the stream has.
func (s *session) stored(e window.Stored) {
	s.tracker.Stored(e.Index, e.Sequence, e.Divides && s.divides(e.Index))
}

// await waits until an event is recorded.
func (s *session) await(t *task, index uint64) {
	s.recorder.hurry = true
	t.until(func() bool { _, recorded := s.tracker.Progress(); return index < recorded })
}

// drain waits until every event that was added is recorded.
func (s *session) drain(t *task) {
	if added, _ := s.tracker.Progress(); added > 0 {
		s.await(t, added-1)
	}
}

// record is the recorder's goroutine: it looks at the database, confirms what earlier rounds have recorded, and then
// records what can be recorded now.
func (s *session) record(t *task) {
	w := s.relay.w
	for {
		s.round(t)
		next := w.now.Add(w.between(10*time.Millisecond, 100*time.Millisecond))
		t.until(func() bool { return s.recorder.hurry || !w.now.Before(next) })
		s.recorder.hurry = false
	}
}

func (s *session) round(t *task) {
	w, r := s.relay.w, &s.recorder
	var safe pglogrepl.LSN
	if s.publication(t) != s.from.checkpoint.Publication {
		s.end("the publication has changed")
	}
	seen := w.now // of the snapshot
	for len(r.waiting) > 0 && !w.now.Before(r.waiting[0].due) {
		safe, r.waiting = r.waiting[0].lsn, r.waiting[1:]
	}
	if safe > 0 {
		w.confirm(s, safe)
	}
	visible := s.relay.db.visible
	b := s.tracker.Batch(1+w.IntN(bound), func(xid uint32) bool { return !visible[xid-1].After(seen) })
	if len(b.Items) == 0 && b.Last == nil && (b.Safe <= r.confirmed || w.now.Sub(r.written) < 5*time.Second) {
		if len(s.relay.db.own.leftovers) > 0 {
			s.claimed(t, w.sweep)
		}
		return
	}
	s.write(t, b)
}

// write records a batch.
func (s *session) write(t *task, b tracker.Batch) {
	w, r := s.relay.w, &s.recorder
	rows, items := 0, b.Items
	if len(r.batch.Left()) > 0 {
		if rows = len(items); r.batch.Source == record.Replay {
			items = nil
		}
	}
	s.claimed(t, func(p *postgres) {
		cp := *p.own.checkpoint
		cp.Sequence, cp.Confirmed = b.Sequence, b.Safe
		if len(b.Items) > 0 {
			cp.Position = b.Position
		}
		if b.Last != nil {
			cp.MessageID = string(b.Last)
		}
		if !w.advance(p, s.epoch, cp, rows, items) {
			w.fail("the checkpoint goes back: to event %s, by relay %d", cp.Position, s.relay.name)
		}
	})
	r.batch.Done += rows
	s.tracker.Recorded(b)
	r.confirmed, r.written = max(r.confirmed, b.Safe), w.now
	r.waiting = append(r.waiting, confirmation{b.Safe, w.now.Add(w.mix.Delay)})
}
