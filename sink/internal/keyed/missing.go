package keyed

import (
	"fmt"
	"slices"
	"time"

	"outbox-relay/internal/base/quote"
)

const (
	// streamWait is how long events wait for a missing stream before they are parked. It applies only while another subject of
	// the outbox has a stream.
	streamWait = time.Minute
	// parkingRounds is how many retry rounds send nothing after an event was parked for lacking a stream. The other events with
	// the same subject pattern are about to be parked, too, and sending them again would only delay that.
	parkingRounds = 4
)

// lacksStream reports whether we can conclude that no stream exists for the event's subject. That takes two observations, both
// made after the event entered the Window: a lookup has found no stream, and a message with the same subject pattern got no
// answer.
//
// Lookups can't see streams in another account or domain. So the result is false if such a stream has acknowledged events with
// this pattern before.
func (en *entry) lacksStream() bool {
	return en.foundNoStream && en.state != refused && en.number < en.lane.unansweredBelow && !en.lane.hasRemoteStream()
}

func (l *lane) hasRemoteStream() bool {
	return slices.ContainsFunc(l.mapped, func(m mappedStream) bool { return m.IsRemote })
}

// isRemoteStreamFailing reports whether events are waiting for a stream in another account or domain.
//
// The relay can't look up which subjects such a stream has. While it is down, a subject that seems to have no stream may really
// belong to it, so no event may be parked for lacking a stream.
func (w *Window) isRemoteStreamFailing() bool {
	for _, l := range w.lanes {
		if l.hasRemoteStream() && (l.turn != nil || len(l.waiting) > 0) {
			return true
		}
	}
	return false
}

// isAboutToBeParked reports whether the event will soon be parked for lacking a stream. Sending it again could delay that by
// seconds: if a core NATS subscriber listens on the subject, the server doesn't reply "no responders", and the attempt has to
// time out.
func (en *entry) isAboutToBeParked() bool {
	return en.lane.isGivenUp && en.lane.rounds < parkingRounds && en.lacksStream()
}

// noteUnanswered is called when the event got no answer. If the event was sent to test whether its subject has a stream, the
// silence is recorded as a sign that there is none.
//
// Call it before retryLater, which forgets that the event was such a test.
func (en *entry) noteUnanswered() {
	if en.hasTurn() && len(en.expected) == 0 {
		en.lane.unansweredBelow = en.lane.pushedAtTurn
	}
}

// noteAnswered is called when a stream has stored or refused the event. Either answer proves that a stream exists, so it clears
// any earlier signs that the event's subject pattern has no stream.
func (en *entry) noteAnswered() {
	if len(en.expected) == 0 {
		en.lane.unansweredBelow = 0
		en.lane.isGivenUp = false
	}
}

// HasAcknowledged reports whether the named stream has acknowledged at least one event in this session.
func (w *Window) HasAcknowledged(stream string) bool { return !w.heard[stream].at.IsZero() }

// HasMappedStream reports whether acks have shown that some events reach a stream through a NATS subject mapping. Asking
// JetStream for the stream of their subject would not find that stream.
func (w *Window) HasMappedStream() bool {
	for _, l := range w.lanes {
		for _, m := range l.mapped {
			// If we can't read the stream's settings, we don't know whether it still exists. Assume that it does only if
			// publishing still works, that is, if events newer than the oldest waiting one have been stored.
			if s := w.streams.named(m.Stream); s != nil && (s.Unreadable == nil || w.CountOvertakers() > 0) {
				return true
			}
		}
	}
	return false
}

// JudgeMissingStream marks the oldest event for parking if its subject has had no stream for the duration streamWait.
//
// The argument othersHaveStream says whether any other subject of the outbox has a stream. If none has, the streams may just
// not have been created yet, as in a new deployment. The event then keeps waiting.
func (w *Window) JudgeMissingStream(othersHaveStream bool, now time.Time) {
	switch en := w.find(w.head); {
	case en == nil, !en.lacksStream():
	case !othersHaveStream, w.isRemoteStreamFailing():
		w.missingSince = time.Time{}
	case w.missingSince.IsZero() && !en.lane.isGivenUp:
		w.missingSince = now
	case en.state != waiting:
		// Don't park the event yet: it is being sent, and a stream may still answer.
	case en.lane.isGivenUp:
		en.refuseWithoutStream()
	case now.Sub(w.missingSince) >= streamWait:
		en.lane.isGivenUp = true
		w.lastGivenUp = now
		en.refuseWithoutStream()
	}
}

func (en *entry) refuseWithoutStream() {
	en.becomeRefused(fmt.Errorf("no stream has the %s, although other subjects of the outbox have one", quote.Subject(en.message.Subject)))
	en.lane.resetBackoff()
}

// endStreamWait stops the timer after which events without a stream are parked, so that the next such event gets the full
// waiting time. It does so once no event is waiting for the timer, and the timer's last expiry is more than streamWait ago.
func (w *Window) endStreamWait(now time.Time) {
	isAwaited := func(en *entry) bool { return en != nil && en.lacksStream() && !en.lane.isGivenUp }
	if now.Sub(w.lastGivenUp) > streamWait && !slices.ContainsFunc(w.entries, isAwaited) {
		w.missingSince = time.Time{}
	}
}
