package keyed

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"outbox-relay/internal/event"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/sink/window"
)

const (
	// longestTrip is the longest one-way delay of the simulated network.
	longestTrip = 300 * time.Millisecond
	surveyPause = 5 * time.Second
	// noticeLimit is how long the relay may take to notice that a consumer was deleted: the interval at which it reads the
	// streams' settings, plus network delays.
	noticeLimit = surveyPause + 8*longestTrip
	// progressLimit is how long events may take once the faults have ended.
	progressLimit = time.Minute
)

// TestHistories drives a Window through seeded faults in virtual time. It checks the order of each aggregate's events, and how
// often they are sent. It also checks that every event is stored or parked in the end, and that none is lost except as
// docs/limits.md allows.
func TestHistories(t *testing.T) {
	first := testenv.Number(t, "SIMULATE_SEED", uint64(1))
	count := testenv.Number(t, "SIMULATE_ANY", uint64(1500))
	seen := map[string]int{}
	for seed := first; seed < first+count; seed++ {
		newHistory(t, seed, seen).run()
	}
	t.Logf("%d histories from seed %d: %v", count, first, seen)
	for _, what := range []string{"stored", "parked without a stream", "kept after a drop", "sent again"} {
		if count >= 1000 && seen[what] == 0 {
			t.Errorf("no event was %s", what)
		}
	}
}

// history is one simulated run. It simulates everything around the Window: the sender, the network and NATS.
type history struct {
	t      *testing.T
	seed   uint64
	random *rand.Rand
	seen   map[string]int
	log    []func() string
	now    time.Time
	// agenda lists the scheduled actions, sorted by time.
	agenda []appointment

	streams         []*modelStream
	mayOnlyPublish  bool
	hasSubscriber   bool
	lacksMetaLeader bool
	// One in failureOdds messages fails. If it is 0, none does.
	failureOdds int

	events []*modelEvent
	// lastKept maps each aggregate to the number of its newest event that a stream has kept.
	lastKept map[int]int
	resends  map[string]resendCount

	window     *Window
	session    int
	connection int
	// first is the number of the session's first event.
	first int
	// next is the number of the next event to push into the window.
	next       int
	isLooking  bool
	surveyedAt time.Time
}

type appointment struct {
	at time.Time
	do func()
}

type modelEvent struct {
	number     int
	kind       string
	aggregate  int
	isTooLarge bool
	// mustBeKept is true if the event was inserted after all faults had ended.
	mustBeKept bool
	pushedAt   time.Time
	lastID     string

	hasOutcome bool
	isKept     bool
	isParked   bool
	wasDropped bool
	// isExcused is true if the test tolerates that a stream has dropped the event. Either the stream's consumer had just been
	// deleted, or the whole stream was deleted later.
	isExcused bool
	// droppedUncheckedIn is set when a new stream drops the event before the relay has looked that stream up. It holds the
	// number of the first session in which that happened, or 0.
	droppedUncheckedIn int
}

type sentCopy struct {
	id       string
	session  int
	expected streamSet
}

// resendCount limits the retries for one subject pattern. If the Window doesn't back off, it exceeds the limit, and the test
// fails. The count restarts whenever the backoff is allowed to restart, such as after an ack.
type resendCount struct {
	since   time.Time
	allowed int
}

func newHistory(t *testing.T, seed uint64, seen map[string]int) *history {
	h := &history{t: t, seed: seed, seen: seen, random: rand.New(rand.NewPCG(seed, 0)), now: time.Unix(1e9, 0), lastKept: map[int]int{}}
	h.resends = map[string]resendCount{}
	h.mayOnlyPublish = h.chance(8)
	h.hasSubscriber = h.chance(3)
	h.failureOdds = []int{0, 5, 30}[h.random.IntN(3)]
	h.declareStreams()
	h.crash()
	return h
}

func (h *history) chance(odds int) bool { return h.random.IntN(odds) == 0 }

func (h *history) fails() bool { return h.failureOdds > 0 && h.chance(h.failureOdds) }

func (h *history) note(format string, args ...any) {
	at := h.now
	h.log = append(h.log, func() string { return at.Format("04:05.000 ") + fmt.Sprintf(format, args...) })
}

func (h *history) require(holds bool, format string, args ...any) {
	if holds {
		return
	}
	var story strings.Builder
	for _, line := range h.log {
		fmt.Fprintln(&story, line())
	}
	h.t.Fatalf("SIMULATE_SEED=%d SIMULATE_ANY=1: %s\n%s", h.seed, fmt.Sprintf(format, args...), &story)
}

func (h *history) run() {
	aggregates := []int{1, 4, 40}[h.random.IntN(3)]
	calm := []int{5, 30, 300}[h.random.IntN(3)]
	for range h.random.IntN(1500) {
		if h.chance(calm) {
			h.changeSomething()
		}
		if h.chance(100) && len(h.events) < 60 {
			h.insert(aggregates, false)
		}
		h.tick()
	}
	h.endFaults()
	h.requireProgress()
	h.insert(aggregates, true)
	h.requireProgress()
}

func (h *history) insert(aggregates int, mustBeKept bool) {
	for range 1 + h.random.IntN(30) {
		h.events = append(h.events, &modelEvent{number: len(h.events), kind: eventTypes[h.random.IntN(len(eventTypes))],
			aggregate: h.random.IntN(aggregates), isTooLarge: h.chance(50), mustBeKept: mustBeKept})
	}
}

func (h *history) requireProgress() {
	for end := h.now.Add(progressLimit); slices.ContainsFunc(h.events, func(e *modelEvent) bool { return !e.hasOutcome }); h.tick() {
		_, cause := h.window.Oldest()
		h.require(h.now.Before(end), "events still wait: %v", cause)
	}
}

func (h *history) within(longest time.Duration, do func()) {
	at := h.now.Add(time.Duration(h.random.Int64N(int64(longest))))
	i, _ := slices.BinarySearchFunc(h.agenda, at, func(a appointment, at time.Time) int { return a.at.Compare(at) })
	h.agenda = slices.Insert(h.agenda, i, appointment{at, do})
}

func (h *history) tick() {
	end := h.now.Add(RetryPause)
	for len(h.agenda) > 0 && h.agenda[0].at.Before(end) {
		due := h.agenda[0]
		h.agenda = h.agenda[1:]
		h.now = due.at
		due.do()
		h.work()
	}
	h.now = end
	h.window.Tick(h.now, h.now)
	h.window.JudgeMissingStream(h.streams[0].exists || h.streams[1].exists || h.window.HasMappedStream(), h.now)
	h.work()
	h.beginLookups()
}

// work runs the sender's steps that take no simulated time: parking, pushing, sending, and starting lookups.
func (h *history) work() {
	for h.window.IsOldestRefused() {
		h.park()
	}
	for h.next < len(h.events) && h.window.Admit(0) {
		e := h.events[h.next]
		e.pushedAt = h.now
		e.lastID = ""
		h.window.Push(&Message{Index: uint64(h.next - h.first), Subject: fmt.Sprint(e.kind, ".", e.aggregate), Pattern: e.kind + ".*",
			Event: event.Event{AggregateID: fmt.Append(nil, e.aggregate)}})
		h.next++
	}
	for c, found := h.window.NextCopy(h.now); found; c, found = h.window.NextCopy(h.now) {
		h.send(c)
	}
	if _, hasQuestions := h.window.HasWork(); hasQuestions {
		h.beginLookups()
	}
}

func (h *history) eventOf(m *Message) *modelEvent { return h.events[h.first+int(m.Index)] }

func (h *history) send(c Copy) {
	e := h.eventOf(c.Message)
	sent := sentCopy{id: fmt.Sprint(e.number, ":", c.Suffix), session: h.session, expected: h.window.find(c.Reply.Number).expected}
	h.note("send %s on %s", sent.id, c.Message.Subject)
	if e.lastID == sent.id {
		h.countResend(e)
	}
	e.lastID = sent.id
	if h.fails() {
		return
	}
	connection := h.connection
	h.within(longestTrip, func() {
		if s := h.streamOf(e); s.exists {
			answer := h.receive(s, e, sent)
			h.reply(connection, func() {
				h.note("answer to %s: code %d, sequence %d, duplicate %t", sent.id, answer.Code, answer.Sequence, answer.Duplicate)
				h.noteStored(h.window.Answer(c.Reply, answer, h.now))
				if answer.Sequence > 0 || e.isTooLarge {
					h.restartCount(e.kind, 1)
				}
			})
		} else if !h.hasSubscriber {
			h.reply(connection, func() { h.window.NoResponders(c.Reply, h.now) })
		}
	})
}

// reply delivers an answer in time, late, or never.
func (h *history) reply(connection int, deliver func()) {
	longest := longestTrip
	if h.fails() {
		longest = 3 * answerWait
	}
	isLost := h.fails()
	h.within(longest, func() {
		if !isLost && connection == h.connection {
			deliver()
		}
	})
}

func (h *history) beginLookups() {
	if h.isLooking {
		return
	}
	questions := h.window.ListQuestions(h.now)
	var surveyed streamSet
	if h.now.Sub(h.surveyedAt) >= surveyPause {
		h.surveyedAt = h.now
		surveyed = h.window.Streams()
	}
	if len(questions)+len(surveyed) == 0 {
		return
	}
	h.isLooking = true
	connection := h.connection
	h.within(longestTrip, func() {
		var steps []func()
		for _, q := range questions {
			result := h.lookUp(q)
			steps = append(steps, func() { h.resolve(q, result) })
		}
		for _, s := range surveyed {
			reading := h.read(s.Name)
			steps = append(steps, func() { h.window.UpdateStream(reading) })
		}
		h.within(longestTrip, func() {
			h.isLooking = false
			for i := 0; i < len(steps) && connection == h.connection; i++ {
				steps[i]()
			}
		})
	})
}

func (h *history) resolve(q Question, result Result) {
	h.note("lookup of %s: %v", q.Pattern, result)
	all := h.window.Resolve(q, result, h.now)
	for _, stored := range all {
		h.noteStored(stored)
		h.restartCount(h.eventOf(stored.Message).kind, len(all))
	}
}

func (h *history) disconnect() {
	h.note("disconnect")
	h.connection++
	h.window.Disconnect(errors.New("disconnected"), h.now)
	for _, kind := range eventTypes {
		h.restartCount(kind, 0)
	}
}

// crash simulates a restart of the relay. The new session resumes at a random event, no later than the oldest unfinished one.
func (h *history) crash() {
	for h.first < h.next && h.events[h.first].hasOutcome && !h.chance(20) {
		h.first++
	}
	h.note("new session from %d", h.first)
	for _, e := range h.events[h.first:] {
		e.hasOutcome = false
	}
	h.next = h.first
	h.session++
	limits := window.Limits{Messages: 8 + h.random.IntN(90), Bytes: 1 << 20}
	h.window = New(limits, window.InTransit{Events: len(h.events) - h.first, End: 1}, window.Trial{})
	h.disconnect()
}

// restartCount resets the test's retry limit for one event type. The limit allows five quick retries at the start of a backoff.
// It adds two per stored event, since each success lets two waiting events be sent.
func (h *history) restartCount(kind string, stored int) {
	h.resends[kind] = resendCount{since: h.now, allowed: 2*stored + 5}
}

func (h *history) countResend(e *modelEvent) {
	h.seen["sent again"]++
	count := h.resends[e.kind]
	count.allowed--
	h.resends[e.kind] = count
	h.require(count.allowed+int(h.now.Sub(count.since)/(2*time.Second)) >= 0, "too many copies on %s", e.kind)
}

func (h *history) noteDropped(s *modelStream, e *modelEvent, c sentCopy) {
	h.note("%s drops %s", s.name, c.id)
	e.wasDropped = true
	expected := c.expected.named(s.name)
	wasRead := expected != nil && expected.Unreadable == nil
	switch {
	case h.now.Sub(s.lostConsumerAt) < noticeLimit:
		e.isExcused = true
	case !wasRead && e.droppedUncheckedIn == 0 && e.kind != "m":
		e.droppedUncheckedIn = c.session
	}
}

func (h *history) noteKept(e *modelEvent) {
	if !e.isKept && !e.isParked && !h.mayBeLost(e) {
		h.require(h.lastKept[e.aggregate] <= e.number, "event %d first arrives after %d", e.number, h.lastKept[e.aggregate])
		h.lastKept[e.aggregate] = e.number
	}
	if !e.isKept && e.wasDropped {
		h.seen["kept after a drop"]++
	}
	e.isKept = true
}

// mayBeLost reports whether docs/limits.md allows this event to be lost by a stream with interest retention. One case is that
// the event's consumer had just been deleted. The other is that a newly created stream dropped the event, and the relay then
// crashed.
func (h *history) mayBeLost(e *modelEvent) bool {
	return e.isExcused || e.droppedUncheckedIn > 0 && e.droppedUncheckedIn < h.session
}

func (h *history) noteStored(stored Stored) {
	if stored.Message == nil {
		return
	}
	e := h.eventOf(stored.Message)
	h.note("stored %d", e.number)
	h.require(!e.hasOutcome, "event %d has two outcomes", e.number)
	h.require(e.isKept || h.mayBeLost(e), "event %d is lost", e.number)
	e.hasOutcome = true
	h.seen["stored"]++
	if !e.isKept {
		h.seen["dropped within the limits"]++
	}
}

func (h *history) park() {
	m, reason := h.window.Oldest()
	e := h.eventOf(m)
	h.note("park %d: %v", e.number, reason)
	s := h.streamOf(e)
	if !e.isTooLarge {
		// A stream in another account or behind a subject mapping is visible only through its acks. The simulated network can
		// lose those acks. So the test tolerates that the relay overlooks such a stream and parks the event.
		isHidden := s.isRemote || e.kind == "m"
		h.require(!e.mustBeKept && (isHidden || !s.exists || !s.createdAt.Before(e.pushedAt)), "event %d has a stream, and is parked", e.number)
		h.seen["parked without a stream"]++
	}
	e.hasOutcome = true
	e.isParked = true
	h.window.DropOldest()
	h.restartCount(e.kind, 1)
}
