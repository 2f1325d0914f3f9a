package keyed

// This file finds events that make a server close the connection, as an oversized message can. A suspect event gets a "trial":
// it is sent alone, and the connection is tested before and after it.

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"outbox-relay/sink/route"
	"outbox-relay/sink/window"
)

// isOnTrial reports whether the previous session suspected this event of making the server close the connection.
func (w *Window) isOnTrial(en *entry) bool {
	return w.trial.Event != "" && w.trial.Event == en.message.Event.MessageID()
}

// isSuspect reports whether the event must be sent alone next time, because earlier attempts to send it may have made the
// server close the connection.
func (w *Window) isSuspect(en *entry) bool {
	if en.cuts > 0 || w.isOnTrial(en) {
		return true
	}
	return en.hasTurn() && en.copies > 1 && !errors.Is(en.cause, errNoResponders) && !errors.As(en.cause, new(*RefusedError))
}

// NoteTrial records the result of sending an event alone to see whether it makes the server close the connection. isCut is true
// if the connection worked just before the event was sent, and not afterwards.
func (w *Window) NoteTrial(to window.Reply, isCut bool) {
	en := w.find(to.Number)
	switch {
	case en == nil, en.state == refused, en.uncheckedAck != nil:
	case !isCut:
		en.cuts = 0
	default:
		en.cuts++
		if reason := w.judgeTrial(en); reason != nil {
			en.becomeRefused(reason)
		}
	}
}

// judgeTrial returns an error if the event is known to make the server close the connection, and so must not be sent again.
func (w *Window) judgeTrial(en *entry) error {
	switch length := len(en.message.Subject); {
	case en.cuts >= route.FatalCuts:
		return errors.New(route.DescribeCuts(en.cuts, en.message.Size))
	case w.trial.LongSubject > 0 && length >= w.trial.LongSubject:
		return fmt.Errorf("the subject has %d bytes, which the server finds too long: raise its max_control_line, and restart the relay", length)
	}
	return nil
}

// Trial returns the unfinished event that most likely made the server close the connection. The next session tests that event
// by sending it alone. The event with the most disconnects is chosen, and the largest wins a tie.
//
// The caller sets isLineTooLong if the server has reported that max_control_line was exceeded. Trial then names no event, and
// sets LongSubject to the length of the longest subject sent.
func (w *Window) Trial(isLineTooLong bool) window.Trial {
	next := window.Trial{LongSubject: w.trial.LongSubject}
	var suspects []*entry
	for _, en := range w.entries {
		if en != nil && (en.copies > 0 || en.cuts > 0) {
			suspects = append(suspects, en)
		}
	}
	switch {
	case len(suspects) == 0:
	case isLineTooLong:
		longest := slices.MaxFunc(suspects, func(a, b *entry) int { return len(a.message.Subject) - len(b.message.Subject) })
		next.LongSubject = len(longest.message.Subject)
	default:
		worst := slices.MaxFunc(suspects, func(a, b *entry) int { return cmp.Or(a.cuts-b.cuts, a.message.Size-b.message.Size) })
		next.Event = worst.message.Event.MessageID()
		next.Cuts = worst.cuts
	}
	return next
}
