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
	// parkingRounds is how many retries are skipped for a subject pattern whose events are being parked for lacking a stream.
	// That gives the sender time to park the next event.
	parkingRounds = 4
)

// lacksStream reports whether no stream exists for the event's subject. Two things must have happened since the event was
// pushed: a lookup has found no stream, and an event with the same subject pattern got no answer.
//
// The result is false if that pattern has reached a stream in another account or domain before, since lookups can't find such streams.
func (en *entry) lacksStream() bool {
	return en.foundNoStream && en.state != refused && en.number < en.lane.unansweredBelow && !en.lane.hasRemoteStream()
}

func (l *lane) hasRemoteStream() bool {
	return slices.ContainsFunc(l.mapped, func(m mappedStream) bool { return m.IsRemote })
}

// isRemoteStreamFailing reports whether events are waiting for a stream in another account or domain. During such an outage,
// other unanswered subjects may belong to that stream, too.
func (w *Window) isRemoteStreamFailing() bool {
	for _, l := range w.lanes {
		if l.hasRemoteStream() && (l.turn != nil || len(l.waiting) > 0) {
			return true
		}
	}
	return false
}

// isAboutToBeParked reports whether the event will be parked for lacking a stream, and so should not be sent again. With a core
// NATS subscriber on the subject, each attempt would take the whole answerWait.
func (en *entry) isAboutToBeParked() bool {
	return en.lane.isGivenUp && en.lane.rounds < parkingRounds && en.lacksStream()
}

// noteUnanswered is called when the event got no answer. If it was sent to test a subject without a known stream, this is
// recorded as a sign that no stream exists. Call it before retryLater, which makes en.hasTurn false.
func (en *entry) noteUnanswered() {
	if en.hasTurn() && len(en.expected) == 0 {
		en.lane.unansweredBelow = en.lane.pushedAtTurn
	}
}

// noteAnswered records that a stream has stored or refused the event. If no stream was known for the event, its subject pattern
// no longer counts as lacking one.
func (en *entry) noteAnswered() {
	if len(en.expected) == 0 {
		en.lane.unansweredBelow = 0
		en.lane.isGivenUp = false
	}
}

// HasAcknowledged reports whether the named stream has acknowledged at least one event in this session.
func (w *Window) HasAcknowledged(stream string) bool { return !w.heard[stream].at.IsZero() }

// HasMappedStream reports whether some events reach a stream through a subject mapping, which a lookup by subject doesn't show.
func (w *Window) HasMappedStream() bool {
	for _, l := range w.lanes {
		for _, m := range l.mapped {
			// An unreadable stream may no longer exist. Count it only if later events have been stored while the oldest one waits.
			if s := w.streams.named(m.Stream); s != nil && (s.Unreadable == nil || w.CountOvertakers() > 0) {
				return true
			}
		}
	}
	return false
}

// JudgeMissingStream marks the oldest event for parking if its subject has had no stream for the duration streamWait.
//
// othersHaveStream is true if at least one other subject of the outbox has a stream. If it is false, nothing is parked: the
// application may have been deployed before its streams.
func (w *Window) JudgeMissingStream(othersHaveStream bool, now time.Time) {
	switch en := w.find(w.head); {
	case en == nil, !en.lacksStream():
	case !othersHaveStream, w.isRemoteStreamFailing():
		w.missingSince = time.Time{}
	case w.missingSince.IsZero() && !en.lane.isGivenUp:
		w.missingSince = now
	case en.state != waiting:
		// The event is being sent, and may still get an answer.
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

// endStreamWait resets the timer w.missingSince once no event is waiting for a missing stream. The next subject without a
// stream then waits for the full streamWait.
func (w *Window) endStreamWait(now time.Time) {
	isAwaited := func(en *entry) bool { return en != nil && en.lacksStream() && !en.lane.isGivenUp }
	if now.Sub(w.lastGivenUp) > streamWait && !slices.ContainsFunc(w.entries, isAwaited) {
		w.missingSince = time.Time{}
	}
}
