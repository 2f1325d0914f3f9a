package keyed

import (
	"fmt"
	"slices"
	"time"

	"outbox-relay/internal/base/quote"
)

const (
	// streamWait is how long subjects may lack a stream, while another one has one, before their events are parked.
	streamWait = time.Minute
	// parkingRounds is how many rounds a lane that is given up leaves its owner for parking the next event.
	parkingRounds = 4
)

// lacksStream reports whether a lookup has found no stream for the event, and a copy of its lane got no answer. Both are
// newer than the event. No lookup would find a remote stream, so an outage of one doesn't count.
func (en *entry) lacksStream() bool {
	return en.foundNoStream && en.state != refused && en.number < en.lane.unansweredBelow && !en.lane.hasRemoteStream()
}

func (l *lane) hasRemoteStream() bool {
	return slices.ContainsFunc(l.mapped, func(m mappedStream) bool { return m.IsRemote })
}

// isRemoteStreamFailing reports whether an event for a remote stream has failed, and isn't stored yet. That stream may also
// have subjects which have not reached it so far.
func (w *Window) isRemoteStreamFailing() bool {
	for _, l := range w.lanes {
		if l.hasRemoteStream() && (l.turn != nil || len(l.waiting) > 0) {
			return true
		}
	}
	return false
}

// isAboutToBeParked reports whether another copy would only delay the parking, by answerWait if there is a plain subscriber.
func (en *entry) isAboutToBeParked() bool {
	return en.lane.isGivenUp && en.lane.rounds < parkingRounds && en.lacksStream()
}

// noteUnanswered is called before retryLater, if no stream has answered a copy.
func (en *entry) noteUnanswered() {
	if en.hasTurn() && len(en.expected) == 0 {
		en.lane.unansweredBelow = en.lane.pushedAtTurn
	}
}

// noteAnswered is called if a stream has stored or refused a copy. If none was known, the lane's other events may reach it, too.
func (en *entry) noteAnswered() {
	if len(en.expected) == 0 {
		en.lane.unansweredBelow = 0
		en.lane.isGivenUp = false
	}
}

// HasAcknowledged reports whether the stream has acknowledged an event of this window.
func (w *Window) HasAcknowledged(stream string) bool { return !w.heard[stream].at.IsZero() }

// HasMappedStream reports whether some subject has a stream that no lookup by subject would show.
func (w *Window) HasMappedStream() bool {
	for _, l := range w.lanes {
		for _, m := range l.mapped {
			// An unreadable stream may be out of reach by now, unless events have been stored since the oldest one waits.
			if s := w.streams.named(m.Stream); s != nil && (s.Unreadable == nil || w.CountOvertakers() > 0) {
				return true
			}
		}
	}
	return false
}

// JudgeMissingStream refuses the oldest event if its subject has lacked a stream for long enough. othersHaveStream says that another subject
// of the outbox has one. Without that, nothing is parked: a deploy can come before its streams.
func (w *Window) JudgeMissingStream(othersHaveStream bool, now time.Time) {
	switch en := w.find(w.head); {
	case en == nil, !en.lacksStream():
	case !othersHaveStream, w.isRemoteStreamFailing():
		w.missingSince = time.Time{}
	case w.missingSince.IsZero() && !en.lane.isGivenUp:
		w.missingSince = now
	case en.state != waiting: // its own copy may still be answered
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

// endStreamWait lets the next subject without a stream have a streamWait of its own, once the present ones are settled.
func (w *Window) endStreamWait(now time.Time) {
	isAwaited := func(en *entry) bool { return en != nil && en.lacksStream() && !en.lane.isGivenUp }
	if now.Sub(w.lastGivenUp) > streamWait && !slices.ContainsFunc(w.entries, isAwaited) {
		w.missingSince = time.Time{}
	}
}
