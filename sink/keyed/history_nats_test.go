package keyed

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"outbox-relay/sink/route"
	"outbox-relay/sink/window"
)

// modelStream is a simulated stream. A deleted one stays in history.streams, and its field "exists" is false.
type modelStream struct {
	name        string
	subject     string
	isRemote    bool
	byInterest  bool
	exists      bool
	hasConsumer bool
	isFull      bool
	last        uint64
	// sequences maps each stored message id to its sequence, for detecting duplicates.
	sequences map[string]uint64
	// lostConsumerAt is when the stream's consumer, or the stream itself, was last deleted.
	lostConsumerAt time.Time
	createdAt      time.Time
}

// eventTypes are the first tokens of the subjects. The simulated NATS maps "m" to the stream P0 or P1, depending on the
// aggregate id. "r" goes to a stream in another account.
var eventTypes = []string{"a", "b", "m", "r"}

func (h *history) declareStreams() {
	for _, name := range []string{"A", "B", "P0", "P1", "R"} {
		s := &modelStream{name: name, subject: strings.ToLower(name) + ".*", isRemote: name == "R"}
		s.byInterest = h.chance(2) && !s.isRemote && !h.mayOnlyPublish
		if !h.chance(4) {
			s.create(h.now)
			s.hasConsumer = h.chance(2)
		}
		h.streams = append(h.streams, s)
	}
}

func (s *modelStream) create(now time.Time) {
	if !s.exists {
		s.exists = true
		s.createdAt = now
		s.last = 0
		s.sequences = map[string]uint64{}
	}
}

func (s *modelStream) deleteConsumer(now time.Time) {
	if s.hasConsumer {
		s.hasConsumer = false
		s.lostConsumerAt = now
	}
}

// deleteStream deletes a simulated stream. If the stream had dropped events for lack of a consumer, the test no longer blames
// the relay for losing them: they would now be gone anyway.
func (h *history) deleteStream(s *modelStream) {
	s.exists = false
	s.hasConsumer = false
	s.lostConsumerAt = h.now
	for _, e := range h.events {
		if e.wasDropped && h.streamOf(e) == s {
			e.isExcused = true
		}
	}
}

func (h *history) streamNamed(name string) *modelStream {
	return h.streams[slices.IndexFunc(h.streams, func(s *modelStream) bool { return s.name == name })]
}

func (h *history) streamOf(e *modelEvent) *modelStream {
	if e.kind == "m" {
		return h.streamNamed(fmt.Sprint("P", e.aggregate%2))
	}
	return h.streamNamed(strings.ToUpper(e.kind))
}

// receive simulates the arrival of a message at a stream, and returns the stream's answer.
func (h *history) receive(s *modelStream, e *modelEvent, c sentCopy) window.Ack {
	answer := window.Ack{Stream: []byte(s.name)}
	switch {
	case e.isTooLarge:
		answer.Code = 10054
	case s.sequences[c.id] > 0:
		answer.Sequence = s.sequences[c.id]
		answer.Duplicate = true
	case s.isFull:
		answer.Code = 10077
	case h.fails():
		answer.Code = 10158 // the leader has the id, and not the message
	default:
		s.last++
		s.sequences[c.id] = s.last
		answer.Sequence = s.last
		if s.byInterest && !s.hasConsumer {
			h.noteDropped(s, e, c)
		} else {
			h.noteKept(e)
		}
	}
	return answer
}

func (h *history) requestFailure() error {
	switch {
	case h.mayOnlyPublish:
		return errDenied
	case h.lacksMetaLeader, h.fails():
		return errNoMetaLeader
	}
	return nil
}

func (h *history) read(name string) Reading {
	if err := h.requestFailure(); err != nil {
		return Reading{Name: name, Err: err}
	}
	s := h.streamNamed(name)
	if !s.exists || s.isRemote {
		return Reading{Name: name, Err: route.ErrNotInAccount}
	}
	settings := &route.Stream{Name: name, Subjects: []string{s.subject}, NeedsInterest: s.byInterest, FiltersErr: h.requestFailure()}
	if s.hasConsumer && settings.FiltersErr == nil {
		settings.Filters = []string{">"}
	}
	return Reading{Name: name, Stream: settings}
}

func (h *history) lookUp(q Question) Result {
	result := Result{Err: h.requestFailure()}
	for _, s := range h.streams {
		isListed := result.Err == nil && s.exists && !s.isRemote && s.subject == q.Pattern
		if isListed || slices.Contains(q.Streams, s.name) {
			result.Readings = append(result.Readings, h.read(s.name))
		}
	}
	return result
}

// changeSomething begins or ends one random fault.
func (h *history) changeSomething() {
	s := h.streams[h.random.IntN(len(h.streams))]
	switch h.random.IntN(11) {
	case 0:
		h.deleteStream(s)
	case 1, 2:
		s.create(h.now)
	case 3:
		s.deleteConsumer(h.now)
	case 4, 5:
		s.hasConsumer = s.exists
	case 6, 7:
		s.isFull = !s.isFull
	case 8:
		h.lacksMetaLeader = !h.lacksMetaLeader
	case 9:
		h.disconnect()
	case 10:
		h.crash()
	}
	h.note("%s: exists %t, interest %t, consumer %t, full %t", s.name, s.exists, s.byInterest, s.hasConsumer, s.isFull)
}

func (h *history) endFaults() {
	h.failureOdds = 0
	h.lacksMetaLeader = false
	for _, s := range h.streams {
		s.create(h.now)
		s.hasConsumer = true
		s.isFull = false
	}
	h.note("the faults end")
}
