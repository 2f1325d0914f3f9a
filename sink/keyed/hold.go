package keyed

import (
	"slices"

	"outbox-relay/sink/route"
)

// Hold keeps the events of a stream from being sent, until Release is called as often as Hold. That is no failure: these events get
// no cause, and no backoff.
func (w *Window) Hold(stream string) { w.holds[stream]++ }

// Release ends one Hold.
func (w *Window) Release(stream string) {
	w.holds[stream]--
	if w.holds[stream] == 0 {
		delete(w.holds, stream)
	}
	w.ready = append(w.held, w.ready...)
	w.held = nil
}

func (w *Window) isHeld(streams streamSet) bool {
	return len(w.holds) > 0 && slices.ContainsFunc(streams, func(s *route.Stream) bool { return w.holds[s.Name] > 0 })
}
