package endpoints

import (
	"errors"

	"github.com/jackc/pglogrepl"

	"outbox-relay/decoder"
	"outbox-relay/internal/event"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay/errclass"
)

// SlotPlace says how far a reader has got in the slot. Every reader that has got as far has the same place.
type SlotPlace struct {
	// Position is that of the last event inside a transaction. Between transactions, it has the end of the last one.
	Position      event.Position
	InTransaction bool
	Timeline      int32
}

// PlaceOf returns the place of a reader that began at the given LSN, and uses this decoder.
func (c *Conns) PlaceOf(d *decoder.Decoder, began pglogrepl.LSN) SlotPlace {
	if d.InTransaction() {
		return SlotPlace{Position: d.Event.Position, InTransaction: true, Timeline: c.System.Timeline}
	}
	return SlotPlace{Position: event.Position{Commit: max(d.End, began)}, Timeline: c.System.Timeline}
}

// PermanentFailure is an error that the walsender has had at the same place on several connections in a row. No other error
// lets the relay skip a transaction or replace a valid slot.
type PermanentFailure struct {
	Place SlotPlace
	Cause error
}

func (f *PermanentFailure) Error() string { return f.Cause.Error() }

func (f *PermanentFailure) Unwrap() error { return f.Cause }

// IsPermanent reports whether err is a PermanentFailure of this class.
func IsPermanent(err error, class errclass.Class) bool {
	return errors.As(err, new(*PermanentFailure)) && errclass.Of(err).Is(class)
}

// SlotFailures remembers across sessions where the walsender has failed, and decides which failures are permanent.
//
// A decision binds every later reader, even if the walsender could get past that place by then. A start's lookahead and the
// session's reader must see the same events: matching pairs events with messages by their index, and a backfill publishes the
// rows that the lookahead hasn't seen.
//
// The zero value knows no failure. One goroutine uses it at a time.
type SlotFailures struct {
	// latest is the last failure, and repeats is how often it has come again. Both are zero once a reader has got past it.
	latest    slotFailure
	repeats   int
	permanent map[SlotPlace]error
}

type slotFailure struct {
	place SlotPlace
	class errclass.Class
}

// Check returns the *PermanentFailure at a place, or nil. A reader calls it before each message.
func (f *SlotFailures) Check(at SlotPlace) error { return f.permanent[at] }

// Judge takes the error and the place at which a reading has ended. It returns a *PermanentFailure if the relay gives up
// reading past that place, and otherwise err.
func (f *SlotFailures) Judge(at SlotPlace, err error) error {
	failure := slotFailure{place: at, class: errclass.Of(err)}
	if at.Position.Compare(f.latest.place.Position) > 0 {
		f.setLatest(slotFailure{})
	}
	switch {
	case !failure.class.Is(errclass.WalsenderFailed), IsPermanent(err, errclass.WalsenderFailed):
		return err
	case failure != f.latest:
		f.setLatest(failure)
		return err
	}
	f.repeats++
	// Outside a transaction, the relay doesn't know how far to skip.
	isSkippable := failure.class.Is(errclass.Unsendable) && at.InTransaction
	if f.repeats < postgres.ConfirmingAttempts || !isSkippable && !failure.class.Is(errclass.NoPublication) {
		return err
	}
	if f.permanent == nil {
		f.permanent = map[SlotPlace]error{}
	}
	f.permanent[at] = &PermanentFailure{Place: at, Cause: err}
	return f.permanent[at]
}

func (f *SlotFailures) setLatest(failure slotFailure) {
	f.latest = failure
	f.repeats = 0
}

// IsStuck reports whether the walsender has failed more than once at one place, and no reader has got past it since.
func (f *SlotFailures) IsStuck() bool { return f.repeats > 0 }

// CountPermanent returns the number of permanent failures.
func (f *SlotFailures) CountPermanent() int { return len(f.permanent) }
