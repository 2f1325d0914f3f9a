package keyed

// If a stream acknowledges a message and then can't be found, it is usually "remote": in another account or domain. The relay
// can't check such a stream, and has to trust its acks. But it could also be a local stream that was just deleted. If that one
// comes back with interest retention, trusting its acks would lose events. This file tells the two apart.

import (
	"errors"

	"outbox-relay/sink/route"
)

// mayBeDeleted reports whether the stream wasn't found, and isn't yet known to be remote. Its next ack needs another lookup.
func (w *Window) mayBeDeleted(s *route.Stream) bool {
	return errors.Is(s.Unreadable, route.ErrNotInAccount) && !w.remote[s.Name]
}

// noteRemote takes the reading that follows an ack. The stream is remote if it has answered between two failures to find it:
// one before the event was sent, and this one.
func (w *Window) noteRemote(en *entry, a ack, after Reading) {
	before := en.known.named(a.stream)
	answersLatestCopy := a.isOfLatestCopy || en.copies == 1
	if answersLatestCopy && before != nil && w.mayBeDeleted(before) && errors.Is(after.Err, route.ErrNotInAccount) {
		w.remote[a.stream] = true
	}
}
