package keyed

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"outbox-relay/internal/base/route"
)

const (
	// RetryPause is the first pause between two retries on one subject pattern. The pause doubles up to maxRetryPause.
	RetryPause    = 100 * time.Millisecond
	maxRetryPause = 2 * time.Second
	// followers is how many waiting events are released each time a failed event is stored. If all were released, a nearly full
	// stream would refuse most of them again and again, and core NATS subscribers would get every attempt.
	followers = 2
	// mappingLifetime is how long a stream behind a subject mapping is remembered after its last ack. It is forgotten only when
	// another stream acknowledges an event with the same subject pattern.
	mappingLifetime = time.Minute
	// maxIdleLanes limits how many lanes (one per subject pattern) are kept although they have no events. If subjects contain
	// other ids than the aggregate's, each event can create a lane.
	maxIdleLanes = 8192
)

// lane groups the events whose subjects differ only in the aggregate id, since they usually share a stream and its failures.
//
// A lane retries in rounds. In each round, it looks up the stream, and then sends one waiting event to test whether publishing
// works. That event is called the probe, and is said to have the "turn".
type lane struct {
	// members is the number of unfinished events that belong to this lane.
	members int
	// waiting lists the lane's events that wait for a stream lookup or a retry, oldest first.
	waiting []*entry
	// mapped lists the streams that acknowledged the lane's events without being configured for these subjects. That happens
	// with a subject mapping in NATS.
	mapped []mappedStream

	// due is when the next lookup and retry may begin. Zero means at once.
	due time.Time
	// rounds is the number of attempts since the lane last made progress. It determines the backoff.
	rounds int
	// hasNewAck is true if an unexpected stream has acknowledged an event. That stream must be looked up now, regardless of the backoff.
	hasNewAck bool
	// turn is the probe: the one event that is being sent to test whether publishing works. It is nil once that event is
	// answered or has failed.
	turn *entry
	// oldestHadTurn is true if the oldest event was the last to be sent as a test. The next test then uses the event that was
	// tried longest ago.
	oldestHadTurn bool

	// pushedAtTurn is how many events had been pushed into the Window when l.turn was last chosen.
	pushedAtTurn uint64
	// unansweredBelow limits which events can be parked for lacking a stream: only those with a lower number. It is set to
	// l.pushedAtTurn when the event in l.turn has no known stream and gets no answer. It is reset to 0 when a stream answers.
	unansweredBelow uint64
	// isGivenUp is true once the lane's subjects have had no stream for the duration streamWait. Later events of the lane are
	// parked without that wait.
	isGivenUp bool
}

type mappedStream struct {
	route.Mapping
	acknowledgedAt time.Time
}

func (w *Window) joinLane(en *entry) *lane {
	if en.lane != nil {
		return en.lane
	}
	l := w.lanes[en.message.Pattern]
	if l == nil {
		if len(w.lanes) >= maxIdleLanes+w.limits.Messages {
			maps.DeleteFunc(w.lanes, func(_ string, l *lane) bool { return l.members == 0 })
		}
		l = &lane{}
		w.lanes[en.message.Pattern] = l
	}
	l.members++
	en.lane = l
	return l
}

// leaveLane removes an event from its lane, and deletes the lane if it is then empty. It keeps an empty lane if l.mapped or
// l.isGivenUp is set, since later events need that information.
func (w *Window) leaveLane(en *entry) {
	l := en.lane
	if l == nil {
		return
	}
	l.members--
	if l.members == 0 && len(l.mapped) == 0 && !l.isGivenUp {
		delete(w.lanes, en.message.Pattern)
	}
}

// search returns the event's index in l.waiting, or the index at which to insert it.
func (l *lane) search(en *entry) int {
	i, _ := slices.BinarySearchFunc(l.waiting, en, func(a, b *entry) int { return cmp.Compare(a.number, b.number) })
	return i
}

func (l *lane) insert(en *entry) { l.waiting = slices.Insert(l.waiting, l.search(en), en) }

func (l *lane) remove(en *entry) {
	if i := l.search(en); i > 0 {
		l.waiting = slices.Delete(l.waiting, i, i+1)
		return
	}
	l.waiting[0] = nil
	l.waiting = l.waiting[1:]
}

func (en *entry) hasTurn() bool { return en.lane != nil && en.lane.turn == en }

// becomeWaiting makes the event wait for a new stream lookup. It returns the event's lane: the group of events with the same
// subject pattern.
func (w *Window) becomeWaiting(en *entry) *lane {
	l := w.joinLane(en)
	if len(l.waiting) == 0 && l.turn == nil {
		l.resetBackoff()
	}
	en.become(waiting)
	en.isAsked = false
	return l
}

// awaitLookup holds an event until its stream has been looked up. The lookup begins at once, unless the event's subject pattern
// is in backoff.
func (w *Window) awaitLookup(en *entry) {
	if l := w.becomeWaiting(en); l.due.IsZero() {
		w.hasQuestions = true
	}
}

// retryLater makes a failed event wait for a retry. The event is sent again when giveTurn chooses it, or after another failed
// event with the same subject pattern has been stored.
func (w *Window) retryLater(en *entry, cause error, now time.Time) {
	hadTurn := en.hasTurn()
	l := w.becomeWaiting(en)
	if hadTurn || l.due.IsZero() {
		l.pause(now)
	}
	en.cause = cause
	en.hasFailed = en.copies > 0
}

func (l *lane) resetBackoff() {
	l.rounds = 0
	l.due = time.Time{}
}

func (l *lane) pause(now time.Time) {
	l.due = now.Add(min(RetryPause<<min(l.rounds, 8), maxRetryPause))
}

// giveTurn chooses the one waiting event that the lane sends next, to test whether publishing works. The candidates are sorted
// oldest first.
//
// Every other time, it chooses the oldest event, which keeps the slot from advancing. In between, it chooses the event that was
// tried longest ago, since the oldest may fail for a reason of its own.
func (w *Window) giveTurn(l *lane, candidates []*entry) {
	en := candidates[0]
	if l.oldestHadTurn {
		en = slices.MinFunc(candidates, func(a, b *entry) int { return a.sentAt.Compare(b.sentAt) })
	}
	l.oldestHadTurn = !l.oldestHadTurn
	w.becomeReady(en)
	l.turn = en
	l.pushedAtTurn = w.head + uint64(len(w.entries))
}

// releaseFollowers is called after a retry has succeeded. It lets the next few waiting events with the same subject pattern be sent.
func (w *Window) releaseFollowers(stored *entry, now time.Time) {
	l := stored.lane
	l.rounds = 0
	if l.due.After(now.Add(RetryPause)) {
		l.pause(now)
	}
	first := l.search(stored)
	for _, en := range slices.Clone(l.waiting[first:min(first+followers, len(l.waiting))]) {
		if en.uncheckedAck == nil {
			w.becomeReady(en)
		}
	}
}

// noteAck learns subject mappings from acks. If the stream s acknowledged the event without being configured for its subject, s
// is added to lane.mapped. Streams without an ack for mappingLifetime are removed from that list.
func (w *Window) noteAck(en *entry, s *route.Stream, now time.Time) {
	l := en.lane
	if l == nil {
		return
	}
	if !s.Has(en.message.Subject) {
		i := slices.IndexFunc(l.mapped, func(m mappedStream) bool { return m.Stream == s.Name })
		if i < 0 {
			i = len(l.mapped)
			mapping := route.Mapping{Subject: en.message.Pattern, Stream: s.Name, IsRemote: errors.Is(s.Unreadable, route.ErrNotInAccount)}
			l.mapped = append(l.mapped, mappedStream{Mapping: mapping})
			w.newMappings = append(w.newMappings, mapping)
		}
		l.mapped[i].acknowledgedAt = now
		w.hasMappings = true
	}
	l.mapped = slices.DeleteFunc(l.mapped, func(m mappedStream) bool { return now.Sub(m.acknowledgedAt) > mappingLifetime })
}

// TakeNewMappings returns the subject mappings that streams' answers have revealed since the last call. A mapping can be
// returned more than once.
func (w *Window) TakeNewMappings() []route.Mapping {
	mappings := w.newMappings
	w.newMappings = nil
	return mappings
}

// ListMappings returns the known NATS subject mappings for events with this subject pattern.
func (w *Window) ListMappings(pattern string) (mappings []route.Mapping) {
	if l := w.lanes[pattern]; l != nil {
		for _, m := range l.mapped {
			mappings = append(mappings, m.Mapping)
		}
	}
	return mappings
}
