package keyed

import (
	"cmp"
	"errors"
	"maps"
	"math/bits"
	"slices"
	"time"

	"outbox-relay/internal/base/backoff"
	"outbox-relay/sink/route"
)

const (
	// RetryPause is the first pause between two retries on one subject pattern. The pause doubles up to maxRetryPause.
	RetryPause    = 100 * time.Millisecond
	maxRetryPause = 2 * time.Second
	// followers is how many more waiting events may be sent each time a retry succeeds. It is small because the stream may be
	// nearly full. If all waiting events were sent at once, most would be refused again, and core NATS subscribers would get a
	// duplicate with each attempt.
	followers = 2
	// mappingLifetime is how long a stream is remembered as the target of a NATS subject mapping, counted from its last ack. An
	// expired mapping is removed only when another stream acknowledges an event with the same subject pattern.
	mappingLifetime = time.Minute
	// maxIdleLanes limits how many subject patterns keep their retry state (their "lane") while they have no events. If
	// subjects contain something like a request id, the number of patterns is unbounded.
	maxIdleLanes = 8192
)

// lane groups the events whose subjects differ only in the aggregate id. They usually go to the same stream, and so fail together.
//
// A lane retries in rounds. Each round looks up the stream, and then sends just one waiting event to see whether publishing
// works. That event is said to have the "turn".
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
	// rounds counts the retry rounds since a retry in this lane last succeeded. The pause between rounds grows with it.
	rounds int
	// hasNewAck is true if one of the lane's events was acknowledged by a stream that we didn't expect it to reach. That
	// stream's settings are then read at once, without waiting for the next retry.
	hasNewAck bool
	// turn is the one event that is being sent to see whether publishing works, or nil. The lane's other failed events wait for the result.
	turn *entry
	// oldestHadTurn is true if the lane last retried its oldest event. Retries alternate between the oldest event and the least
	// recently sent one.
	oldestHadTurn bool
	// overtakes counts the turns in which a newer event was stored while the oldest one was waiting after a refusal.
	overtakes uint

	// pushedAtTurn is a snapshot of how many events had been pushed into the Window. It is taken each time the lane picks one
	// event to see whether publishing works.
	pushedAtTurn uint64
	// unansweredBelow limits which events can be parked for lacking a stream: only those with a lower number.
	//
	// If no stream is known, the lane sends one event to see whether any stream answers. If none does, this limit rises to
	// include all events that were pushed before the attempt. An answer resets it to 0.
	unansweredBelow uint64
	// isGivenUp is true once the wait for this lane's missing stream has timed out (see streamWait). The lane's later events
	// are parked without a new wait.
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

// leaveLane removes an event from its lane, and deletes the lane if it is then empty. An empty lane is kept if it knows
// something that later events need: where NATS maps their subjects, or that these subjects have no stream.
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

// awaitLookup holds an event back until its stream has been looked up. If the event's subject pattern is in backoff, the lookup
// waits for the next retry. Otherwise it begins at once.
func (w *Window) awaitLookup(en *entry) {
	if l := w.becomeWaiting(en); l.due.IsZero() {
		w.hasQuestions = true
	}
}

// retryLater makes a failed event wait for a retry. Failed events with the same subject pattern are retried one at a time, with
// growing pauses. Each retry that succeeds lets a few more of them be sent.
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
	l.due = now.Add(backoff.Doubling{First: RetryPause, Max: maxRetryPause}.Delay(l.rounds))
}

// giveTurn chooses which of the lane's waiting events is sent next, to test whether publishing works. The candidates are sorted
// oldest first.
//
// It alternates between two choices. One is the oldest event, because the slot can't advance until that event is finished. The
// other is the event that was tried longest ago, so that one bad event can't block the rest.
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
//
// If the stored event had the turn, and a stream has refused the lane's oldest event, the oldest is one of them: the stream may
// have room now. Doing that after every success would flood subscribers with an event that is always refused.
func (w *Window) releaseFollowers(stored *entry, hadTurn bool, now time.Time) {
	l := stored.lane
	l.rounds = 0
	if l.due.After(now.Add(RetryPause)) {
		l.pause(now)
	}
	first := l.search(stored)
	next := slices.Clone(l.waiting[first:min(first+followers, len(l.waiting))])
	if hadTurn && first > 0 && errors.As(l.waiting[0].cause, new(*RefusedError)) {
		next = slices.Insert(next, 0, l.waiting[0])
		l.varyNextTurn()
	}
	for _, en := range next[:min(followers, len(next))] {
		if en.uncheckedAck == nil {
			w.becomeReady(en)
		}
	}
}

// varyNextTurn decides whether the next turn goes to the oldest event, after a newer event has overtaken it.
//
// With strict alternation, a consumer that makes room before every second turn would always serve the newer events. So the choice
// follows the parity of a counter's one bits (the Thue-Morse sequence), which has no period.
func (l *lane) varyNextTurn() {
	l.oldestHadTurn = bits.OnesCount(l.overtakes)%2 == 1
	l.overtakes++
}

// noteAck learns NATS subject mappings from acks. If the event's subject is not among the stream's subjects, a mapping must
// have routed the event there. noteAck then remembers the stream for the event's subject pattern. It also removes that
// pattern's expired mappings.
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
