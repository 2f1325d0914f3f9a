package pipeline

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/fault"
	"outbox-relay/sink/message"
	"outbox-relay/sink/window"
)

// sender stands in for the Sender and its stream.
type sender struct {
	story    *story
	listener Listener
	isAny    bool
	// isHeld is true while only the command "ack" acknowledges messages.
	isHeld bool
	// buffered has the messages that wait for Flush, and unanswered those that the stream has received.
	buffered, unanswered []window.Stored
	// drained is closed when no message is unanswered any more. It is nil unless Drain waits.
	drained chan struct{}
	// last is the stream's last sequence.
	last uint64
	// limit is the size of the largest payload that the stream takes. knownLimit is its value when the sender last asked.
	limit, knownLimit int
}

func (s *sender) runCommand(c command) bool {
	ctx := s.story.ctx
	switch c.verb {
	case "limit":
		s.limit = c.number("size")
	case "ack":
		m := s.takeMessage(c)
		m.Divides = !c.has("overtaking")
		m.Inferred = c.has("inferred")
		m.EndsForeign = c.has("ends-foreign")
		if m.Inferred {
			m.Sent = time.Time{}
		}
		s.store(m)
	case "reject":
		m := s.takeMessage(c)
		s.story.start(func() error { return s.reject(m, c.text("reason")) })
	case "check-hold":
		m := s.takeMessage(c)
		if held := s.listener.CheckHold(m.Event); held != nil {
			s.story.start(func() error { return s.reject(m, held.Error()) })
		} else {
			s.store(m)
		}
	case "no-stream":
		m := s.unanswered[0]
		s.story.start(func() error { return s.reportWaiting(m) })
	case "foreign":
		s.last++
		s.story.start(func() error { return s.listener.Foreign(ctx, 1) })
	case "others":
		s.story.start(func() error {
			return s.listener.Others(ctx, window.Others{Subject: c.text("subject"), Messages: c.number("messages")})
		})
	case "accounted":
		s.last = uint64(c.number("up-to"))
		s.listener.Accounted(s.last)
	default:
		return false
	}
	return true
}

// takeMessage removes the message that the command names from the unanswered ones.
func (s *sender) takeMessage(c command) window.Stored {
	i := slices.IndexFunc(s.unanswered, func(m window.Stored) bool { return slices.Contains(c.ids(), string(m.Event.ID)) })
	if i < 0 {
		c.t.Fatalf("%s: %s isn't waiting for an answer", s.story.name, c.ids())
	}
	m := s.unanswered[i]
	s.unanswered = slices.Delete(s.unanswered, i, i+1)
	return m
}

// ackOldest returns false if no message is unanswered.
func (s *sender) ackOldest() bool {
	if len(s.unanswered) == 0 {
		return false
	}
	m := s.unanswered[0]
	s.unanswered = s.unanswered[1:]
	s.store(m)
	return true
}

func (s *sender) store(m window.Stored) {
	s.last++
	m.Sequence = s.last
	m.Answered = time.Now()
	if s.isAny {
		s.listener.StoredIn("ORDERS", m)
	} else {
		s.listener.Stored(m)
	}
	s.wakeDrain()
}

func (s *sender) reject(m window.Stored, reason string) error {
	if err := s.listener.Rejected(s.story.ctx, m.Index, m.Event, reason); err != nil {
		return err
	}
	s.story.out.add("the sender continues")
	s.wakeDrain()
	return nil
}

// reportWaiting acts as a sender whose event has no stream. It gives the event up if an operator has parked it.
func (s *sender) reportWaiting(m window.Stored) error {
	s.listener.Waiting(&fault.Error{What: "no stream has the subject", Remedy: "create one"})
	isParked, err := s.listener.IsParked(s.story.ctx, m.Event)
	if err != nil || !isParked {
		return err
	}
	s.listener.Waiting(nil)
	s.unanswered = s.unanswered[1:]
	return s.reject(m, "by hand")
}

func (s *sender) wakeDrain() {
	if drained := s.drained; drained != nil && len(s.unanswered) == 0 {
		s.drained = nil
		close(drained)
	}
}

func (s *sender) Publish(ctx context.Context, index uint64, e *event.Event) error {
	if s.Fits(e) != nil {
		if err := cmp.Or(s.Refresh(ctx), s.Fits(e)); err != nil {
			return err
		}
	}
	remarks := textIf(string(e.Status) == "failed", ", with the status failed") + textIf(e.Last, ", last") + textIf(e.Emitted, ", no row")
	if s.story.database.columns.FollowsRows && e.RowVersion.Digest == (rowversion.Digest{}) {
		remarks += ", no version"
	}
	if err := s.story.logCall("send %s %s as %s%s", shortenRun(e.MessageID()), bytes.TrimSpace(e.Payload), formatPosition(e.Position), remarks); err != nil {
		return err
	}
	m := window.Stored{Index: index, Event: new(event.Event), Sent: time.Now(), Divides: true}
	e.CopyTo(m.Event, nil)
	s.buffered = append(s.buffered, m)
	return nil
}

func (s *sender) PassedOver(_ context.Context, index uint64, _ pglogrepl.LSN) error {
	return s.story.logCall("pass over event %d", index+1)
}

func (s *sender) Flush() {
	// A reader that a timer has woken must not write unanswered: the race detector sees no order between it and the last step.
	if len(s.buffered) == 0 {
		return
	}
	s.unanswered = append(s.unanswered, s.buffered...)
	s.buffered = nil
}

func (s *sender) Drain(ctx context.Context) error {
	s.Flush()
	if err := s.story.countCall("Drain"); err != nil || len(s.unanswered) == 0 {
		return err
	}
	s.drained = make(chan struct{})
	return awaitClosed(ctx, s.drained)
}

func (s *sender) Fits(e *event.Event) error {
	if len(e.Payload) > s.knownLimit {
		return &message.RejectedError{Reason: "too large"}
	}
	return nil
}

func (s *sender) Refresh(context.Context) error {
	s.knownLimit = s.limit
	return s.story.logCall("read the size limit")
}

func (s *sender) LargestEvent() int { return 100_000 }
