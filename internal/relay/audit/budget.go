package audit

import (
	"context"
	"errors"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"outbox-relay/sink"
)

// An inspection only diagnoses, so it must not keep events from a stream that can take them. Each runs in its own goroutine. The
// sender waits for it until the budget is used up, and then publishes while the inspection finishes.

// inspection gets the session's context. If it returns an error, the session ends. So if NATS doesn't answer, it logs
// that and returns nil.
type inspection func(session context.Context) error

// Run carries out the work of the Inspect methods until ctx ends, or an inspection finds that the session must end.
func (a *Auditor) Run(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	for {
		select {
		case <-ctx.Done():
			return group.Wait()
		case inspect := <-a.inspections:
			group.Go(func() error { return inspect(ctx) })
		}
	}
}

// InspectOwnStream looks for lost messages in the relay's own stream, and for consumers that are ahead. If another message has
// taken the last event's place, or a refill must begin, the error is window.ErrForgotten.
func (a *Auditor) InspectOwnStream(ctx context.Context, stream sink.OwnStream) error {
	deadline := time.Now().Add(sink.InspectionBudget(stream.IsClustered) - a.waited)
	a.waited = 0
	a.noteInterruption()
	search := consumerSearch{stream: a.config.Client.View().Name, resendsUntil: stream.ResendsUntil, isBrief: !a.canConsumersSkip(stream)}
	err := a.awaitInspections(ctx, deadline, a.newLossInspection(stream.Acknowledged, deadline), a.newConsumerInspection(ctx, search, deadline))
	a.hasInspected = a.hasInspected || err == nil && ctx.Err() == nil
	return err
}

// canConsumersSkip reports whether new events might get sequences that a consumer has already seen, so that the consumer would miss them.
// Only then is it worth waiting for a consumer that doesn't answer.
func (a *Auditor) canConsumersSkip(stream sink.OwnStream) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return stream.HasOtherPublishers || a.watch.Until > 0 || a.config.MayReuseSequences && !a.hasInspected
}

// InspectEnd is the first half of InspectOwnStream, for a sender that is about to move past the last acknowledged message. All calls
// together use at most half of the budget of the next InspectOwnStream.
func (a *Auditor) InspectEnd(ctx context.Context, stream sink.OwnStream) error {
	a.noteInterruption()
	began := time.Now()
	deadline := began.Add(sink.InspectionBudget(stream.IsClustered)/2 - a.waited)
	defer func() { a.waited += time.Since(began) }()
	return a.awaitInspections(ctx, deadline, a.newEndInspection(stream.Acknowledged, deadline))
}

// InspectConsumers records the consumers of any stream that would skip events.
func (a *Auditor) InspectConsumers(ctx context.Context, stream string, budget time.Duration) {
	deadline := time.Now().Add(budget)
	_ = a.awaitInspections(ctx, deadline, a.newConsumerInspection(ctx, consumerSearch{stream: stream}, deadline)) // Run returns any error
}

// awaitInspections runs inspections side by side, and waits for them until the deadline.
func (a *Auditor) awaitInspections(ctx context.Context, deadline time.Time, all ...inspection) error {
	results := make(chan error, len(all))
	for _, inspect := range all {
		reporting := func(session context.Context) error {
			err := inspect(session)
			results <- err
			return err
		}
		select {
		case a.inspections <- reporting:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	overdue := time.After(time.Until(deadline))
	for range all {
		select {
		case err := <-results:
			if err != nil {
				return err
			}
		case <-overdue:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// marginBefore returns 5% of the remaining time. An inspection stops reading that much earlier, to record its finding before
// publishing resumes.
func marginBefore(deadline time.Time) time.Duration { return time.Until(deadline) / 20 }

// silencePause is how long a request isn't repeated after it got no answer. An answer that is too large cuts the link to a
// leaf node, and would do so again at each reconnect.
const silencePause = 30 * time.Second

var errPaused = errors.New("the last such request got no answer, and may have broken the connection")

// requestKind identifies the requests that pause together.
type requestKind struct {
	stream         string
	listsConsumers bool
	readsSamples   bool
	// isBrief is true for a request with the short timeout, briefSearchTime. If such a request gets no answer, one with the long timeout
	// is still allowed.
	isBrief bool
}

// unansweredRequests says when each kind of request was sent, unless it has had an answer since. Safe for concurrent use.
type unansweredRequests struct {
	mu     sync.Mutex
	sentAt map[requestKind]time.Time
}

// begin returns errPaused if the request must not be sent now. Otherwise the request counts as unanswered until noteAnswered.
func (u *unansweredRequests) begin(kind requestKind) error {
	u.mu.Lock()
	defer u.mu.Unlock()
	if time.Since(u.sentAt[kind]) < silencePause {
		return errPaused
	}
	if u.sentAt == nil {
		u.sentAt = map[requestKind]time.Time{}
	}
	u.sentAt[kind] = time.Now()
	return nil
}

func (u *unansweredRequests) noteAnswered(kind requestKind) {
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.sentAt, kind)
}
