package window

import (
	"outbox-relay/internal/event"
	"outbox-relay/sink/route"
)

// Trial says how the first event has fared when it was sent alone. Something on the way to the stream may
// not take an event, and say so to nobody: a leaf node's hub with a lower max_payload closes the link of the
// leaf node instead. The event would be sent for ever, and cut the way each time for everybody.
//
// A session hands its Trial on to the next one, since a server may also close the relay's own connection for
// good.
type Trial struct {
	Event    string // id of its message; empty: no event is on trial
	Failures int    // how often it was neither stored nor refused
	Cuts     int    // how often nothing got through behind it, although something did just before

	// LongSubject is the length of a subject at which the server has closed the connection, or 0.
	// It is used only with OUTBOX_STREAM_MODE=any.
	LongSubject int
}

// failed records that the first event was sent alone, and no answer has come.
func (w *Window) failed() {
	if w.queue.len() == 0 || w.queue.at(w.queue.head).stored {
		return
	}
	if id := w.queue.at(w.queue.head).event.MessageID(); w.trial.Event != id {
		w.trial = Trial{Event: id}
	}
	w.trial.Failures++
}

// Trial returns how the first event has fared when it was sent alone.
func (w *Window) Trial() Trial { return w.trial }

// Suspect returns the first event if it has failed alone before, so that its owner must find out whether the
// event or the way to the stream is at fault; nil: it hasn't. The event is valid until the next call.
func (w *Window) Suspect() *event.Event {
	if w.queue.len() == 0 || w.trial.Failures == 0 {
		return nil
	}
	if first := &w.queue.at(w.queue.head).event; first.MessageID() == w.trial.Event {
		return first
	}
	return nil
}

// Cut records that the event with this id was sent alone, and that nothing got through behind it. From the
// third time on it counts as refused.
func (w *Window) Cut(id string) {
	if w.trial.Event != id {
		return
	}
	w.trial.Cuts++
	if first := w.Suspect(); first != nil && w.trial.Cuts >= route.FatalCuts {
		w.queue.at(w.queue.head).refusal = route.DescribeCuts(w.trial.Cuts, first.Size())
	}
}

// Condemned returns why the event can't be stored, if earlier sessions have found that out; empty: they
// haven't.
func (w *Window) Condemned(e *event.Event) string {
	if w.trial.Cuts < route.FatalCuts || w.trial.Event != e.MessageID() {
		return ""
	}
	return route.DescribeCuts(w.trial.Cuts, e.Size())
}
