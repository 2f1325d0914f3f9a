package keyed

import (
	"cmp"
	"errors"
	"slices"

	"outbox-relay/sink/route"
)

// streamSet is an immutable list of streams. That makes it cheap to remember, for each event, which streams were known when the
// event was sent.
type streamSet []*route.Stream

func (set streamSet) named(name string) *route.Stream {
	for _, s := range set {
		if s.Name == name {
			return s
		}
	}
	return nil
}

// with returns a copy of the set in which the stream s is added or replaced. It puts s first, so that a search by subject finds
// s if the subject has moved there from another stream.
func (set streamSet) with(s *route.Stream) streamSet {
	return append(streamSet{s}, set.without(s.Name)...)
}

func (set streamSet) without(name string) streamSet {
	return slices.DeleteFunc(slices.Clone(set), func(s *route.Stream) bool { return s.Name == name })
}

// covers reports whether every interest-retention stream in others is also an interest-retention stream in this set.
func (set streamSet) covers(others streamSet) bool {
	return !slices.ContainsFunc(others, func(other *route.Stream) bool {
		own := set.named(other.Name)
		return other.NeedsInterest && (own == nil || !own.NeedsInterest)
	})
}

// check returns an error if any of the streams could drop a message on the subject, or would not acknowledge it.
func (set streamSet) check(subject string) error {
	for _, s := range set {
		if err := s.Check(subject); err != nil {
			return err
		}
	}
	return nil
}

// findStreams returns the known streams that the event can reach, or nil if they must be looked up first. There is usually one,
// but a NATS subject mapping can spread events over several streams.
func (w *Window) findStreams(en *entry) (found streamSet) {
	if i := slices.IndexFunc(w.streams, func(s *route.Stream) bool { return s.Has(en.message.Subject) }); i >= 0 {
		found = slices.Clip(w.streams[i : i+1])
	}
	if !w.hasMappings {
		return found
	}
	for _, mapped := range w.joinLane(en).mapped {
		if s := w.streams.named(mapped.Stream); s != nil {
			found = append(found, s)
		} else if w.stale.named(mapped.Stream) != nil {
			return nil
		}
	}
	return found
}

// Streams returns the streams whose settings are known. The caller reads them again periodically, and passes the results to UpdateStream.
func (w *Window) Streams() []*route.Stream { return slices.Clone(w.streams) }

// FindLimits returns the limits that a stream had when it was last read. They are zero if it never was.
func (w *Window) FindLimits(stream string) route.Limits {
	return cmp.Or(w.streams.named(stream), w.stale.named(stream), &route.Stream{}).Limits
}

// Reading is the result of an attempt to read a stream's settings.
type Reading struct {
	Name string
	// Stream is nil if Err is set.
	Stream *route.Stream
	Err    error
	// BlocksPublishing says that the stream's events must wait because of Err, whatever its retention is.
	BlocksPublishing bool
}

// UpdateStream updates the cached settings and consumers of a stream. If reading the stream has failed, the old settings are
// kept, but the consumers are forgotten. So events for a stream with interest retention wait until a read succeeds.
func (w *Window) UpdateStream(r Reading) {
	earlier := w.streams.named(r.Name)
	if stale := w.stale.named(r.Name); stale != nil && stale.Unreadable == nil {
		earlier = stale
	}
	w.stale = w.stale.without(r.Name)
	switch {
	case r.Err == nil:
		w.streams = w.streams.with(r.Stream)
	case earlier == nil, earlier.Unreadable != nil:
		// The read has failed, and there are no settings from an earlier read to update.
	case errors.Is(r.Err, route.ErrNotInAccount):
		w.streams = w.streams.without(r.Name)
	default:
		unread := *earlier
		unread.Filters = nil
		unread.FiltersErr = r.Err
		unread.IsAway = r.BlocksPublishing
		w.streams = append(w.streams.without(r.Name), &unread)
	}
}

// markStale marks the cached settings of these streams as outdated. Events for these streams then wait for a new lookup.
func (w *Window) markStale(streams streamSet) {
	for _, s := range streams {
		if current := w.streams.named(s.Name); current != nil {
			w.streams = w.streams.without(s.Name)
			w.stale = w.stale.with(current)
		}
	}
}
