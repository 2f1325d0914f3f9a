package relay

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/decoder"
	"outbox-relay/internal/postgres/frame"
	"outbox-relay/outbox/event"
	"outbox-relay/sink/window"
)

// look reads from the slot up to end, or until take returns errEnough, and confirms nothing. It then starts
// the session again, so that the slot gives the same events again to the reader.
func (o *opening) look(ctx context.Context, end pglogrepl.LSN, take func(decoder.Kind, *decoder.Decoder) error) error {
	e, wal := o.ends, o.from.wal
	ahead := &lookahead{decoder: newDecoder(e.db, o.from.checkpoint.Position), end: end, take: take}
	// The walsender sends only WAL that is flushed. The last records before end may not be, and if nothing
	// commits, it takes up to a quarter of a minute until they are. A commit of our own flushes them.
	if err := flushWAL(ctx, e.db.sql); err != nil {
		return err
	}
	reading, cancel := context.WithCancel(ctx)
	defer cancel()
	// If no commit follows, only a keepalive shows that end was reached. The walsender sends one when it is
	// asked.
	asking := time.NewTicker(100 * time.Millisecond)
	defer asking.Stop()
	asked := make(chan struct{})
	go func() {
		defer close(asked)
		for {
			select {
			case <-reading.Done():
				return
			case <-asking.C:
				wal.Ask()
			}
		}
	}()
	err := wal.Run(reading, ahead)
	cancel()
	<-asked
	if errors.Is(err, errEnough) {
		return o.restart(ctx, 0)
	}
	if after := e.afterUnsendable(err, ahead.decoder); after != 0 { // the reader will skip the same events
		if err := o.restart(ctx, after); err != nil {
			return err
		}
		return o.look(ctx, end, take)
	}
	return cmp.Or(context.Cause(ctx), e.explainReading(err, o.from.confirmed))
}

// errEnough ends a look: all that was wanted has been read. It is no failure.
var errEnough = errors.New("enough")

// lookahead is the replication.Handler of a look. It hands what is decoded to take.
type lookahead struct {
	decoder *decoder.Decoder                           // its own: the reader's must see the relations of its own session
	end     pglogrepl.LSN                              // the look is over once everything up to here was read
	take    func(decoder.Kind, *decoder.Decoder) error // gets each event or request; errEnough ends the look early
}

func (l *lookahead) Data(start pglogrepl.LSN, data []byte) error {
	return l.handleDecoded(decode(l.decoder, start, data))
}

// LargeData is Data for a message that is read in parts.
func (l *lookahead) LargeData(start pglogrepl.LSN, message *frame.Reader) error {
	collectGarbageFor(message.Len())
	kind, err := l.decoder.DecodeLarge(message, event.MaxKept)
	return l.handleDecoded(checkDecoded(l.decoder, start, kind, err))
}

func (l *lookahead) handleDecoded(kind decoder.Kind, err error) error {
	switch {
	case err != nil:
		return err
	case kind == decoder.Commit && l.decoder.End >= l.end:
		return errEnough
	}
	return l.take(kind, l.decoder)
}

// Idle has nothing to flush: a look publishes nothing.
func (l *lookahead) Idle() {}

// Notice ignores the text: the reader gets it again.
func (l *lookahead) Notice(string) {}

// Lost has nothing to interrupt: no other method of the handler ever blocks.
func (l *lookahead) Lost(error) {}

// Keepalive ends the look at a keepalive behind end. Inside a transaction it doesn't count, since the rest
// of the transaction is still to come.
func (l *lookahead) Keepalive(walEnd pglogrepl.LSN, _ bool) error {
	if walEnd >= l.end && !l.decoder.InTransaction() {
		return errEnough
	}
	return nil
}

// collector collects the ids of the first events behind a position, as candidates for what the stream has
// behind the checkpoint.
type collector struct {
	after   event.Position       // the checkpoint's position: events up to it are recorded
	left    pglogrepl.LSN        // events that committed from here on can't have been published by an earlier session; 0: all can
	since   time.Time            // nor can those that committed from this time on, so no gone message counts as one of them; zero: all can
	origin  string               // of the outbox
	limit   int                  // the largest number of events
	enough  func(id string) bool // is true for the id with which every message of the stream has its event
	events  window.Events        // what was collected
	stopped bool                 // the slot may have more events
}

// take adds an event. A request ends the collection: the batch that it asks for is announced before
// anything behind it is sent, so nothing behind an unannounced request can be in the stream.
func (c *collector) take(kind decoder.Kind, d *decoder.Decoder) error {
	e := &d.Event
	switch {
	case kind != decoder.Insert && kind != decoder.Request || e.Position.Compare(c.after) <= 0:
		return nil
	case kind == decoder.Request:
		c.stopped = true
		return errEnough
	case !pending(e):
		return nil
	}
	c.events.IDs = append(c.events.IDs, string(e.ID))
	c.events.Evidence = append(c.events.Evidence, window.EvidenceOf(e, c.origin))
	if (c.left == 0 || e.Position.Commit < c.left) && (c.since.IsZero() || e.Commit.Before(c.since)) {
		c.events.Old = len(c.events.IDs)
	}
	if c.stopped = c.enough(string(e.ID)) || len(c.events.IDs) >= c.limit; c.stopped {
		return errEnough
	}
	return nil
}

// slotRows collects which rows the slot brings, so that the backlog leaves them out.
type slotRows struct {
	after   event.Position  // the checkpoint's position: what commits up to it is skipped when the slot brings it
	known   map[string]bool // ids of pending rows whose insert comes out of the slot
	retried map[string]int  // ids of rows that a retry asks for, and the attempt that it asks for
}

func (s *slotRows) take(kind decoder.Kind, d *decoder.Decoder) error {
	switch {
	case d.Event.Position.Compare(s.after) <= 0:
	case kind == decoder.Insert && pending(&d.Event) && !d.Event.Emitted:
		s.known[string(d.Event.ID)] = true
	case kind == decoder.Request && d.Request.Run == "":
		for i, id := range d.Request.IDs {
			s.retried[id] = d.Request.Attempts[i]
		}
	}
	return nil
}
