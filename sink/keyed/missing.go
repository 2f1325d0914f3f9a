package keyed

import (
	"fmt"
	"slices"
	"time"

	"outbox-relay/internal/base/quote"
)

const (
	// streamWait is how long events wait for a missing stream before they are parked. If none of the outbox's subjects has a
	// stream, they wait indefinitely.
	streamWait = time.Minute
	// parkingRounds is how many retries a subject pattern skips after one of its events was parked for lacking a stream. Its
	// other events are about to be parked, too, and retrying them would only delay that.
	parkingRounds = 4
)

// lacksStream reports whether the event's subject is known to have no stream. Two things must have happened since the event was
// pushed: a lookup found no stream, and a message with the same subject pattern got no answer.
//
// Lookups can't see streams in another account or domain. If such a stream has acknowledged events with this pattern, the result is false.
func (en *entry) lacksStream() bool {
	return en.foundNoStream && en.state != refused && en.number < en.lane.unansweredBelow && !en.lane.hasRemoteStream()
}

func (l *lane) hasRemoteStream() bool {
	return slices.ContainsFunc(l.mapped, func(m mappedStream) bool { return m.IsRemote })
}

// isRemoteStreamFailing reports whether events are waiting for a stream in another account or domain.
//
// If so, the relay must not park any event for lacking a stream. It can't look up the remote stream's subjects, so any
// unanswered subject could belong to that stream.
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

// noteUnanswered is called when the event got no answer. If the event was sent to find out whether its subject has a stream,
// the silence counts as evidence that there is none.
//
// Call it before retryLater, which makes en.hasTurn false.
func (en *entry) noteUnanswered() {
	if en.hasTurn() && len(en.expected) == 0 {
		en.lane.unansweredBelow = en.lane.pushedAtTurn
	}
}

// noteAnswered is called when a stream has stored or refused the event. Either answer proves that the stream exists, so
// noteAnswered discards any earlier evidence of a missing stream.
func (en *entry) noteAnswered() {
	if len(en.expected) == 0 {
		en.lane.unansweredBelow = 0
		en.lane.isGivenUp = false
	}
}

// HasAcknowledged reports whether the named stream has acknowledged at least one event in this session.
func (w *Window) HasAcknowledged(stream string) bool { return !w.heard[stream].at.IsZero() }

// HasMappedStream reports whether any events are known to reach a stream through a NATS subject mapping. Only acks reveal such
// a stream: a lookup by subject doesn't find it.
func (w *Window) HasMappedStream() bool {
	for _, l := range w.lanes {
		for _, m := range l.mapped {
			// A stream with unreadable settings may have been deleted. Count it only if publishing evidently still works: a
			// newer event has been stored while the oldest one waits.
			if s := w.streams.named(m.Stream); s != nil && (s.Unreadable == nil || w.CountOvertakers() > 0) {
				return true
			}
		}
	}
	return false
}

// JudgeMissingStream marks the oldest event for parking once it has waited too long for a missing stream (see streamWait).
//
// The argument othersHaveStream says whether any other subject of the outbox has a stream. If none has, the event keeps
// waiting: this could be a new deployment whose streams don't exist yet.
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

// endStreamWait resets w.missingSince once no event is waiting for a missing stream. The next event without a stream then gets
// the full waiting time before it is parked. If such a wait has timed out recently, the reset is postponed.
func (w *Window) endStreamWait(now time.Time) {
	isAwaited := func(en *entry) bool { return en != nil && en.lacksStream() && !en.lane.isGivenUp }
	if now.Sub(w.lastGivenUp) > streamWait && !slices.ContainsFunc(w.entries, isAwaited) {
		w.missingSince = time.Time{}
	}
}
