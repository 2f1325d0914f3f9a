package simulation

import (
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
)

// doFirst publishes, once, what comes from the table before the events of the slot: the rest of a batch, and the
// backfill.
func (s *session) doFirst(t *task) {
	left := s.from.batch.Left()
	if s.reader.begun || len(left) == 0 && s.reader.passed < s.from.found.Proved {
		return
	}
	s.reader.begun = true
	backfill := s.from.checkpoint.Phase == record.Backfilling
	s.listBacklog(t)
	if len(left) > 0 {
		s.reader.done = s.from.batch.End // the slot gives its request again
		s.recorder.batch = s.from.batch
		s.publishBatch(t, s.from.batch)
	}
	if backfill {
		s.backfill(t)
	}
}

// listBacklog records which rows the backfill publishes, once this session sees what the snapshot did.
func (s *session) listBacklog(t *task) {
	b, w := s.from.backlog, s.relay.w
	if b == nil {
		return
	}
	p, taken := s.relay.db, len(s.relay.db.visible)
	t.until(func() bool { return p.seen(taken, w.now) })
	var ids []string
	for _, id := range b.ids {
		if !b.known[id] {
			ids = append(ids, id)
		}
	}
	s.claimed(t, func(p *postgres) { p.own.backlog, p.own.listed = ids, true })
	s.from.backlog = nil
}

// backfill publishes the backlog in batches, and then ends that phase. A batch is never larger than bound: if a late copy
// of its last row comes first, no checkpoint can be at any of the others before all of them are stored.
func (s *session) backfill(t *task) {
	s.drain(t)
	for more := true; more; {
		s.claimed(t, func(p *postgres) {
			n := min(len(p.own.backlog), 1+s.relay.w.IntN(bound))
			if more = n > 0; more {
				s.announce(p, record.TableBatch{Source: record.Backfill, End: s.reader.position, IDs: p.own.backlog[:n]})
				p.own.backlog = p.own.backlog[n:]
			}
		})
		if more {
			s.relay.w.rare["rows were published from the table"]++
			s.publishBatch(t, s.recorder.batch)
		}
	}
	s.claimed(t, func(p *postgres) {
		cp := *p.own.checkpoint
		cp.Phase = record.Streaming
		p.own.checkpoint, p.own.batch, p.own.listed = &cp, record.TableBatch{}, false
	})
}

// announce records which rows are published next, before any of them is sent.
func (s *session) announce(p *postgres, b record.TableBatch) {
	p.own.batch, p.own.older, s.recorder.batch = b, nil, b
	for _, id := range b.IDs {
		s.relay.w.truth.fromTable[id] = true
	}
	s.tell("announces %d rows from the table: %v %s", len(b.IDs), b.IDs, b.Run)
}

// request publishes the rows that a request names, unless their state has changed since.
func (s *session) request(t *task, c *change) {
	w := s.relay.w
	s.drain(t)
	t.until(func() bool { return s.relay.db.seen(int(c.xid), w.now) })
	b := record.TableBatch{Source: record.Retry, Run: c.ask.Run, End: c.at}
	if b.Run != "" {
		b.Source = record.Replay
	}
	s.query(t, func(p *postgres) {
		for i, id := range c.ask.IDs {
			if row := p.find(id, w.now); row != nil && (b.Run != "" || row.status == "pending" && row.attempts == c.ask.Attempts[i]) {
				b.IDs = append(b.IDs, id)
			}
		}
	})
	if len(b.IDs) == 0 {
		t.until(func() bool { return s.tracker.Len() < bound })
		index := s.tracker.Add(c.at, c.xid, nil)
		s.tracker.Skip(index)
		s.reader.position, s.reader.barrier, s.reader.barred = c.at, index, true
		return
	}
	w.rare["rows were asked for again"]++
	s.relay.info(t) // what did not fit may fit now
	s.claimed(t, func(p *postgres) { s.announce(p, b) })
	s.publishBatch(t, b)
}

// publishBatch publishes the rest of a batch, and returns when all of it is recorded.
func (s *session) publishBatch(t *task, b record.TableBatch) {
	s.reader.source = b.Source
	for place := b.Done; place < len(b.IDs); place++ {
		at, id := s.reader.position, b.IDs[place]
		if place == len(b.IDs)-1 {
			at = b.End
		}
		var row *row
		s.query(t, func(p *postgres) {
			if found := p.find(id, s.relay.w.now); found != nil && (b.Run != "" || !p.waits(id)) {
				is := *found
				row = &is
			}
		})
		commit := b.End.Commit
		if b.Source == record.Backfill {
			commit = 0
		}
		t.until(func() bool { return s.tracker.Len() < bound })
		index := s.tracker.Add(at, 0, []byte(event.MessageID(id, b.Run)))
		switch {
		case s.known(index, at, event.MessageID(id, b.Run)):
		case row == nil || b.Run == "" && row.status != "pending":
			s.passOver(t, index, s.reader.position.Commit)
			s.tracker.Skip(index)
		default:
			s.publish(t, index, s.event(row, event.Position{Commit: commit}, b.Run))
		}
	}
	s.drain(t)
	s.reader.source = ""
}
