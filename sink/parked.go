package sink

import (
	"context"
	"strings"
	"time"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
	"outbox-relay/sink/message"
	"outbox-relay/sink/window"
)

// With OUTBOX_STREAM_MODE=own, all events wait for one that the stream doesn't take, such as one whose subject NATS denies.
// An operator gets past it with the command park.

// parkedLookupLimit keeps a recorder that waits for Postgres from delaying the next attempt to publish.
const parkedLookupLimit = time.Second

// mayBeCausedByEvent reports whether the window may have broken because of its first event.
func mayBeCausedByEvent(why *window.Breakage) bool {
	return why != nil && (why.Reason == window.Refused || why.Reason == window.Unanswered || why.Reason == window.Unstored)
}

// refuseIfParked marks the next event to be sent again as unfit if an operator has parked it. The next resync then leaves it
// behind, once its late copies have had their time.
func (ch *Chain) refuseIfParked(ctx context.Context) {
	number, first := ch.copyNextEvent()
	if first == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, parkedLookupLimit)
	defer cancel()
	if isParked, _ := ch.listener.IsParked(ctx, first); !isParked { // after an error, the next attempt asks again
		return
	}
	ch.do(func(w *window.Window) {
		if next, e, _ := w.Next(0); e != nil && next == number { // a late answer may have stored it meanwhile
			w.Unfit(number, message.Rejectf("%s", fault.ParkedByHand.Reason("")))
		}
	})
}

// copyNextEvent returns the first event that must be sent again, or nil.
func (ch *Chain) copyNextEvent() (number uint64, copied *event.Event) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	number, e, _ := ch.window.Next(0)
	if e != nil {
		copied = new(event.Event)
		e.CopyTo(copied, nil)
	}
	return number, copied
}

// offerParking adds the command park to the remedy for an outage, if NATS denies the subject of the first event. ch.mu is held.
func (ch *Chain) offerParking(why error) error {
	first := ch.window.Suspect()
	denied := ch.client.denied.Load()
	if first == nil || denied == nil || !strings.Contains(*denied, `"`+message.Subject(ch.message, first)+`"`) {
		return why
	}
	f := *fault.Of(why)
	f.Remedy += adviseParking(first)
	return &f
}

// adviseParking returns the last sentence of a remedy. It is empty for a replay, which publishes parked rows, too.
func adviseParking(e *event.Event) string {
	if isReplay := e.Run != "" && !e.Swept; isReplay {
		return ""
	}
	return ". To continue without this event: `outbox-relay park " + quote.Operand(string(e.ID)) + "`"
}
