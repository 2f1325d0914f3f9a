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
	// RetryPause is the first pause between the rounds of a lane. It doubles up to maxRetryPause.
	RetryPause    = 100 * time.Millisecond
	maxRetryPause = 2 * time.Second
	// followers is how many waiting events go for each that is stored after a failure. If all went at once, a full stream
	// would refuse them all for each one that it takes, and plain subscribers would get every copy.
	followers = 2
	// mappingLifetime is how long a stream stays in a lane while only others acknowledge its events.
	mappingLifetime = time.Minute
	// maxIdleLanes bounds the lanes without events, since a subject can contain other ids than the aggregate's.
	maxIdleLanes = 8192
)

// lane has the events whose subjects differ only in the aggregate id. While they wait, it works in rounds: one lookup for
// all, and then a turn for one of those that have failed or have no known stream.
type lane struct {
	// members counts the entries that point to the lane.
	members int
	// waiting has the members in the state waiting, oldest first.
	waiting []*entry
	// mapped has the streams that have acknowledged the lane's events without having their subjects.
	mapped []mappedStream

	// due is when the next round may begin, or zero for at once.
	due time.Time
	// rounds counts the rounds since the lane last made progress.
	rounds int
	// hasNewAck says that an unchecked ack needs a lookup, whether or not a round is due.
	hasNewAck bool
	// turn is the event that was chosen in a round, until its copy is answered or has failed.
	turn *entry
	// oldestHadTurn says that the next turn goes to the event that was tried longest ago.
	oldestHadTurn bool

	// pushedAtTurn is how many events the window had got when the latest turn began.
	pushedAtTurn uint64
	// unansweredBelow is pushedAtTurn of a copy that had no known stream and got no answer. It is 0 once a stream answers.
	unansweredBelow uint64
	// isGivenUp says that events without a stream no longer wait for streamWait.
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

// leaveLane removes the lane with its last member, unless later events need what it knows.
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

// search returns the event's place in waiting, or the place that it would have.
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

// becomeWaiting puts the event into its lane, where it needs a new lookup.
func (w *Window) becomeWaiting(en *entry) *lane {
	l := w.joinLane(en)
	if len(l.waiting) == 0 && l.turn == nil {
		l.resetBackoff()
	}
	en.become(waiting)
	en.isAsked = false
	return l
}

// awaitLookup sets aside an event that hasn't just failed. Its lookup begins at once, unless the lane pauses.
func (w *Window) awaitLookup(en *entry) {
	if l := w.becomeWaiting(en); l.due.IsZero() {
		w.hasQuestions = true
	}
}

// retryLater ends an attempt. The next one needs a turn, or another event that is stored.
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

// giveTurn sends one of the candidates, which are sorted by age. Turns alternate between the oldest, which holds the slot, and
// the one tried longest ago, since the oldest may fail for a reason of its own.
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

// releaseFollowers lets the next events of the lane go, after one that had failed is stored.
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

// noteAck keeps the lane's mapped streams up to date.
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

// TakeNewMappings returns the mappings that answers have shown since the last call, whether or not their events were stored.
// One can come again.
func (w *Window) TakeNewMappings() []route.Mapping {
	mappings := w.newMappings
	w.newMappings = nil
	return mappings
}

// ListMappings returns the mappings by which events of this pattern have reached streams.
func (w *Window) ListMappings(pattern string) (mappings []route.Mapping) {
	if l := w.lanes[pattern]; l != nil {
		for _, m := range l.mapped {
			mappings = append(mappings, m.Mapping)
		}
	}
	return mappings
}
