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
	// RetryPause is a lane's first pause between two retries. It doubles up to maxRetryPause.
	RetryPause    = 100 * time.Millisecond
	maxRetryPause = 2 * time.Second
	// followers is how many waiting events are released each time a failed event is stored. If all were released, a nearly full
	// stream would refuse most of them again and again, and core NATS subscribers would get every attempt.
	followers = 2
	// mappingLifetime is how long a lane remembers a mapped stream after that stream's last ack, while other streams
	// acknowledge its events.
	mappingLifetime = time.Minute
	// maxIdleLanes limits the lanes that are kept without events. If subjects contain other ids than the aggregate's, each
	// event can create a lane.
	maxIdleLanes = 8192
)

// lane groups the events whose subjects differ only in the aggregate id, since they usually share a stream and its failures. A
// lane retries in rounds. Each round has one stream lookup, and then sends one waiting event as a probe. That event is said to
// have the "turn".
type lane struct {
	// members counts the entries that point to the lane.
	members int
	// waiting has the members in the state waiting, oldest first.
	waiting []*entry
	// mapped has the streams that acknowledged the lane's events although their subjects don't match, as after a subject mapping in NATS.
	mapped []mappedStream

	// due is when the next round may begin, or zero for at once.
	due time.Time
	// rounds counts the rounds since the lane last made progress.
	rounds int
	// hasNewAck is true if an unexpected stream has acknowledged an event. It must be looked up now, even if no round is due.
	hasNewAck bool
	// turn is the event that the current round sends as a probe. It is nil once that is answered or has failed.
	turn *entry
	// oldestHadTurn is true if the last probe was the oldest event. The next one is then the event that was tried longest ago.
	oldestHadTurn bool

	// pushedAtTurn is how many events had been pushed into the window when the latest probe was chosen.
	pushedAtTurn uint64
	// unansweredBelow is set to pushedAtTurn when a probe without a known stream gets no answer. Only events with lower numbers
	// can be parked for lacking a stream. It is reset to 0 when a stream answers.
	unansweredBelow uint64
	// isGivenUp is true once the lane has lacked a stream for streamWait. Its later events are parked without that wait.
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

// leaveLane removes an event from its lane. An empty lane is deleted, unless it has mapped streams or isGivenUp, which later
// events need to know.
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

// awaitLookup holds an event until its stream has been looked up. The lookup begins at once, unless the lane is backing off.
func (w *Window) awaitLookup(en *entry) {
	if l := w.becomeWaiting(en); l.due.IsZero() {
		w.hasQuestions = true
	}
}

// retryLater puts a failed event back into its lane. It is sent again as the lane's probe, or after another failed event of the
// lane is stored.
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

// giveTurn chooses the lane's next probe among the candidates, which are sorted oldest first. It alternates between the oldest
// event, which keeps the slot from advancing, and the one tried longest ago, since the oldest may fail for a reason of its own.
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

// releaseFollowers releases the lane's next few waiting events, after a retry has succeeded.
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

// TakeNewMappings returns the subject mappings that streams' answers have revealed since the last call. A mapping can be
// returned more than once.
func (w *Window) TakeNewMappings() []route.Mapping {
	mappings := w.newMappings
	w.newMappings = nil
	return mappings
}

// ListMappings returns the known subject mappings for the lane with this pattern.
func (w *Window) ListMappings(pattern string) (mappings []route.Mapping) {
	if l := w.lanes[pattern]; l != nil {
		for _, m := range l.mapped {
			mappings = append(mappings, m.Mapping)
		}
	}
	return mappings
}
