package startup

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/decoder"
	"outbox-relay/internal/event"
	"outbox-relay/internal/relay/decoding"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/replication"
	"outbox-relay/replication/frame"
	"outbox-relay/sink/window"
)

// readAhead reads from the slot until the lookahead is over, and confirms nothing. It then starts the session again, so that
// the slot gives the same events again to the reader.
func (s *heldSlot) readAhead(ctx context.Context, cp record.Checkpoint, ahead *lookahead) error {
	e := s.conns
	failures := &s.past.SlotFailures
	for began := s.latest.plan.Confirmed; ; {
		ahead.decoder = e.DB.NewDecoder(cp.Position)
		ahead.checkPlace = func() error { return failures.Check(e.PlaceOf(ahead.decoder, began)) }
		err := runLookahead(ctx, e, s.latest.wal, ahead)
		place := e.PlaceOf(ahead.decoder, began)
		if errclass.Of(err).Is(errclass.Unsendable) && mayHaveSentPast(place, cp, ahead) {
			return err
		}
		err = failures.Judge(place, err)
		// The slot ends where its publication was missing, and is then replaced. Before that, a session must publish the events that have no row.
		if ahead.hasEmitted && endpoints.IsPermanent(err, errclass.NoPublication) {
			err = cmp.Or(recordGapAhead(ctx, e, s.latest.claimed), errEnough)
		}
		if errors.Is(err, errEnough) {
			return s.restartReading(ctx, 0)
		}
		if began = e.AfterUnsendable(err); began == 0 {
			return cmp.Or(context.Cause(ctx), e.ExplainReading(err, s.latest.plan.Confirmed))
		}
		if err := s.restartReading(ctx, began); err != nil {
			return err
		}
	}
}

// mayHaveSentPast reports whether an earlier session may have read past a place where the walsender fails now. That transaction
// must not be skipped: its messages would count for later events, which would be lost.
func mayHaveSentPast(place endpoints.SlotPlace, cp record.Checkpoint, ahead *lookahead) bool {
	// A crash of Postgres can set the slot back before a transaction that was skipped.
	isRecorded := place.InTransaction && place.Position.Commit < cp.Confirmed
	return !isRecorded && ahead.lacksEvents != nil && ahead.lacksEvents()
}

// runLookahead hands the present walsender's messages to the lookahead. It returns errEnough, or why the reading has failed.
func runLookahead(ctx context.Context, e *endpoints.Conns, wal *replication.Session, ahead *lookahead) error {
	// The walsender sends only WAL that is flushed. The last records before end may not be, and if nothing
	// commits, it takes up to a quarter of a minute until they are. A commit of our own flushes them.
	if err := e.DB.FlushWAL(ctx); err != nil {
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
	return err
}

// errEnough ends a lookahead that has read enough. It is no failure.
var errEnough = errors.New("enough")

// lookahead is the replication.Handler of readAhead. It hands each decoded message to visit.
type lookahead struct {
	decoder *decoder.Decoder                           // its own: the reader's must see the relations of its own session
	end     pglogrepl.LSN                              // the lookahead is over once everything up to here was read
	visit   func(decoder.Kind, *decoder.Decoder) error // gets each event or request; errEnough ends the lookahead early
	// lacksEvents reports whether the stream has more messages that may be ours than events were read. It is nil unless the
	// lookahead serves matching.
	lacksEvents func() bool
	// checkPlace returns the permanent failure that comes before the next message, or nil.
	checkPlace func() error
	// hasEmitted says that an event without a row was read.
	hasEmitted bool
}

func (l *lookahead) Data(start pglogrepl.LSN, data []byte) error {
	if err := l.checkPlace(); err != nil {
		return err
	}
	return l.handleDecoded(decoding.Decode(l.decoder, start, data))
}

// LargeData is Data for a message that is read in parts.
func (l *lookahead) LargeData(start pglogrepl.LSN, message *frame.Reader) error {
	if err := l.checkPlace(); err != nil {
		return err
	}
	decoding.CollectGarbageFor(message.Len())
	kind, err := l.decoder.DecodeLarge(message, event.MaxKept)
	return l.handleDecoded(decoding.Check(l.decoder, start, kind, err))
}

func (l *lookahead) handleDecoded(kind decoder.Kind, err error) error {
	switch {
	case err != nil:
		return err
	case kind == decoder.Commit && l.decoder.End >= l.end:
		return errEnough
	case kind == decoder.Insert && l.decoder.Event.Emitted:
		l.hasEmitted = true
	}
	return l.visit(kind, l.decoder)
}

// Idle has nothing to flush: a lookahead publishes nothing.
func (l *lookahead) Idle() {}

// Notice ignores the text: the reader gets it again.
func (l *lookahead) Notice(string) {}

// Lost has nothing to interrupt: no other method of the handler ever blocks.
func (l *lookahead) Lost(error) {}

// Keepalive ends the lookahead at a keepalive after end. Inside a transaction it doesn't count, since the rest
// of the transaction is still to come.
func (l *lookahead) Keepalive(walEnd pglogrepl.LSN, _ bool) error {
	if walEnd >= l.end && !l.decoder.InTransaction() {
		return errEnough
	}
	return nil
}

// collector collects the ids of the first events after a position, as candidates for the stream's messages
// after the checkpoint.
type collector struct {
	after     event.Position // the checkpoint's position: events up to it are recorded
	left      pglogrepl.LSN  // events that committed from here on can't have been published by an earlier session; 0: all can
	since     time.Time      // nor can those that committed from this time on, so no gone message counts as one of them; zero: all can
	origin    string         // of the outbox
	columns   event.Columns
	followers record.ListedFollowers // no session has sent these
	limit     int                    // the largest number of events
	enough    func(id string) bool   // is true for the id with which every message of the stream has its event
	events    window.Events          // the result
}

// addEvent adds an event. A request ends the collection: the batch that it asks for is announced before
// anything after it is sent, so nothing after an unannounced request can be in the stream.
func (c *collector) addEvent(kind decoder.Kind, d *decoder.Decoder) error {
	e := &d.Event
	switch {
	case kind != decoder.Insert && kind != decoder.Request || e.Position.Compare(c.after) <= 0:
		return nil
	case kind == decoder.Request:
		return errEnough
	case !decoding.IsEvent(e), c.followers.Has(e):
		return nil
	}
	c.events.IDs = append(c.events.IDs, string(e.ID))
	c.events.Evidence = append(c.events.Evidence, decoding.EvidenceOf(e, c.columns, c.origin))
	if (c.left == 0 || e.Position.Commit < c.left) && (c.since.IsZero() || e.Commit.Before(c.since)) {
		c.events.Old = len(c.events.IDs)
	}
	if c.enough(string(e.ID)) || len(c.events.IDs) >= c.limit {
		return errEnough
	}
	return nil
}

// slotRows collects which rows the slot delivers, so that the backlog leaves them out.
type slotRows struct {
	after   event.Position  // the checkpoint's position: what commits up to it is skipped when the slot delivers it
	known   map[string]bool // ids of pending rows whose insert comes out of the slot
	retried map[string]int  // ids of rows that a retry asks for, and the attempt that it asks for
	// transactions lists those that have events, in commit order.
	transactions []slotTransaction
}

func (s *slotRows) addRow(kind decoder.Kind, d *decoder.Decoder) error {
	e := &d.Event
	if e.Position.Compare(s.after) <= 0 {
		return nil
	}
	transaction := slotTransaction{xid: e.XID, commit: e.Position.Commit}
	isNew := len(s.transactions) == 0 || s.transactions[len(s.transactions)-1] != transaction
	if kind == decoder.Insert && decoding.IsEvent(e) && isNew {
		s.transactions = append(s.transactions, transaction)
	}
	switch {
	case kind == decoder.Insert && decoding.IsPending(e) && !e.Emitted:
		s.known[string(e.ID)] = true
	case kind == decoder.Request && d.Request.Run == "":
		for i, id := range d.Request.IDs {
			s.retried[id] = d.Request.Attempts[i]
		}
	}
	return nil
}
