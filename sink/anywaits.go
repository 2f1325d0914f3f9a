package sink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/fault"
	"outbox-relay/sink/keyed"
	"outbox-relay/sink/route"
	"outbox-relay/sink/window"
)

// watch times out unanswered messages, wakes the goroutines that retry, and reports failures. It runs once per second, and more
// often during a failure.
func (s *anySender) watch(ctx context.Context) error {
	var parkingWoken time.Time
	for !s.client.Closed() {
		now := time.Now()
		arrived := s.client.wire.arrived()
		pause := time.Second
		s.do(func(w *keyed.Window) { w.Tick(now, arrived) })
		wake(s.lookupsDue)
		s.noteIfCutOff(now)
		isFailing := s.reportFailure(now)
		if isFailing {
			pause = 0
		}
		// The parking goroutine queries Postgres each time it wakes, so wake it at most once per second.
		if isFailing && now.Sub(parkingWoken) >= time.Second {
			parkingWoken = now
			wake(s.parkingDue)
		}
		select {
		case <-ctx.Done():
		case <-s.watchDue:
		case <-time.After(pause):
		}
		if err := wait.For(ctx, keyed.RetryPause); err != nil {
			return err
		}
	}
	return *s.client.closed.Load()
}

// noteIfCutOff counts unanswered events towards leaving the server. If the relay can't look up streams, they are the only
// sign that its server is cut off.
func (s *anySender) noteIfCutOff(now time.Time) {
	conn := s.client.wire.live.Load()
	if conn == nil || now.Sub(conn.arrived()) > slowAfter {
		return
	}
	var mayBeCutOff bool
	s.do(func(w *keyed.Window) { mayBeCutOff = w.MayBeCutOff(conn.isClustered.Load()) })
	if mayBeCutOff {
		s.client.noteUnanswered(conn, now)
	}
}

// reportAfter is how long a failure must last before it is reported. That leaves time for a stream lookup, which often finds
// the real cause.
const reportAfter = 500 * time.Millisecond

// reportFailure tells the operator if the connection or the oldest event has been failing for longer than reportAfter. It
// clears that report when the failure ends. The result is true during any failure, however short.
func (s *anySender) reportFailure(now time.Time) (isFailing bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	why, reason, blocksAll := s.describeFailure()
	switch {
	case why == nil:
		// Clear NATS's last permission error only when a failure has just ended. At other times, the error may belong to a
		// denied event that has yet to time out. We will need it to explain that timeout.
		if !s.failingAt.IsZero() || s.client.denied.Load() == nil {
			s.client.denied.Store(nil)
			s.client.publishes()
		}
		s.failingAt = time.Time{}
		s.listener.Waiting(nil)
	case s.failingAt.IsZero():
		s.failingAt = now
		s.listener.Resync(reason)
	case now.Sub(s.failingAt) < reportAfter:
	case blocksAll:
		s.client.causes.publishing.Again("publishing is interrupted", "error", why)
		if s.window.FindOutage(now) != nil { // it may have begun like the trouble of one event
			s.listener.Waiting(nil)
		}
	default:
		s.listener.Waiting(why)
	}
	return why != nil
}

// smallMessage is a size in bytes that practically every NATS server accepts. If a larger event gets no answer, the error
// suggests checking max_payload.
const smallMessage = 32 << 10

// describeFailure returns why the connection or the oldest event is failing, or nil if neither is. The caller holds s.mu.
func (s *anySender) describeFailure() (why *fault.Error, reason window.Reason, blocksAll bool) {
	if !s.client.Connected() {
		return fault.Of(s.client.explain(nats.ErrDisconnected)), window.Disconnected, true
	}
	m, cause := s.window.Oldest()
	if cause == nil || s.window.IsOldestRefused() {
		return nil, "", false
	}
	if errors.Is(cause, keyed.ErrSilence) {
		cause = s.client.explain(cause)
	}
	reason = window.Unanswered
	remedy := "check that the stream's servers are running, and that the relay's user has its permissions"
	blocksAll = s.awaited != nil
	if refusal, isRefused := errors.AsType[*keyed.RefusedError](cause); isRefused {
		reason = window.Refused
		remedy = "if this lasts, see the stream's settings and the NATS server's log"
		if refusal.Code == codeStoreFailed {
			remedy = "if the stream is full, raise its limits, or free space"
		}
		remedy = cmp.Or(adviseRefusal(refusal.Code, refusal.Stream, s.window.FindLimits(refusal.Stream)), remedy)
		// A full server or account blocks all its streams.
		blocksAll = blocksAll || refusal.Code == codeServerFull || refusal.Code == codeAccountFull
	}
	f := fault.Of(cause)
	id := string(m.Event.ID)
	// The relay's error messages put backquotes around commands for the operator to run. Escape any backquotes here, so that an
	// event's id or subject can't pass for such a command.
	what := strings.ReplaceAll(fmt.Sprintf("event %s on %s waits: %s", quote.Cut(id), quote.Subject(m.Subject), f.What), "`", `\x60`)
	remedy = cmp.Or(f.Remedy, remedy)
	if reason == window.Unanswered && m.CountBytes() > smallMessage {
		remedy += fmt.Sprintf(". Behind a leaf node, check that the hub's max_payload is above this event's %d bytes", m.CountBytes())
	}
	remedy += ". The relay keeps trying; " + fault.RestartRepeats
	if outage := s.window.FindOutage(time.Now()); outage != nil {
		if !errors.Is(cause, outage) {
			what = fmt.Sprintf("none of the relay's streams answers (%s); %s", fault.Of(outage).What, what)
			remedy = "check that a majority of the NATS servers is running, and the hub of a leaf node. The relay keeps trying; " + fault.RestartRepeats
		}
		return &fault.Error{What: what, Remedy: remedy}, reason, true
	}
	remedy += adviseParking(&m.Event)
	return &fault.Error{What: what, Remedy: remedy}, reason, blocksAll
}

func (s *anySender) Interrupted() (since time.Time, why error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if failure, _, blocksAll := s.describeFailure(); blocksAll && !s.failingAt.IsZero() && time.Since(s.failingAt) >= reportAfter {
		return s.failingAt, failure
	}
	return time.Time{}, nil
}

// parkOldest parks the oldest event in three cases: a stream has refused the event for good, its subject has had no stream for
// too long, or an operator has asked to park it.
func (s *anySender) parkOldest(ctx context.Context) error {
	m, cause := s.readOldest()
	if cause == nil {
		return nil
	}
	if errors.Is(cause, route.ErrNoStream) {
		othersHaveStream := s.othersHaveStream(ctx)
		s.do(func(w *keyed.Window) { w.JudgeMissingStream(othersHaveStream, time.Now()) })
	}
	// Ignore an error, since this check is repeated within a second. If the connection to Postgres is broken, the goroutine
	// that writes the checkpoint will end the session.
	isParked, _ := s.listener.IsParked(ctx, &m.Event)
	var isRefused bool
	s.do(func(w *keyed.Window) {
		if isParked && !w.IsOldestRefused() {
			w.Refuse(m, errors.New(fault.ParkedByHand.Reason("")))
		}
		m, cause = w.Oldest()
		isRefused = w.IsOldestRefused()
	})
	if !isRefused {
		return nil
	}
	if err := s.listener.Rejected(ctx, m.Index, &m.Event, cause.Error()); err != nil {
		return err
	}
	s.do((*keyed.Window).DropOldest)
	return nil
}
