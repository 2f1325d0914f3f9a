package inbox

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
)

// attempt is one transaction for one or more events.
type attempt struct {
	events []Event
	// isNew says for each event whether the handler got it. It is valid only if err is nil.
	isNew    []bool
	duration time.Duration
	err      error
}

// handleOldest makes one attempt at the oldest held messages. It acknowledges and removes them once their effects, or a dead letter,
// are committed. If an event must be tried again later, it returns the delay.
func (p *process) handleOldest(ctx context.Context, held *heldMessages) time.Duration {
	batch := held.sorted[:min(p.batchSize, len(held.sorted))]
	a := p.attemptBatch(ctx, batch)
	p.batchSize = p.chooseBatchSize(a)
	switch {
	case a.err == nil:
		p.reportSuccess(a)
	case len(batch) > 1:
		p.log.Info("a batch has failed: trying its events again, beginning with one", "events", len(batch), "error", a.err)
		return 0
	default:
		if delay := p.handleFailure(ctx, batch[0], a); delay > 0 {
			return delay
		}
	}
	for _, m := range batch {
		_ = m.Ack() // if it is lost, the event comes again as a repeat
		p.lastAcked = m.sequence.Stream
	}
	held.removeOldest(len(batch))
	return 0
}

// chooseBatchSize returns to one event after an error, which isolates its cause. It keeps transactions well below their timeout.
func (p *process) chooseBatchSize(last attempt) int {
	switch {
	case last.err != nil:
		return 1
	case last.duration < p.timeout()/8:
		return max(p.batchSize, min(2*len(last.events), p.Batch))
	case last.duration > p.timeout()/2:
		return max(len(last.events)/2, 1)
	}
	return p.batchSize
}

// attemptBatch claims the events and calls the handler for the new ones, in one transaction.
func (p *process) attemptBatch(ctx context.Context, batch []message) attempt {
	a := attempt{events: make([]Event, len(batch)), isNew: make([]bool, len(batch))}
	headers := make([][]byte, len(batch))
	for i, m := range batch {
		a.events[i] = newEvent(m.Subject(), m.Headers(), m.Data())
		headers[i] = formatHeader(m.Headers())
	}
	began := time.Now()
	a.err = p.runTransaction(ctx, func(ctx context.Context, tx pgx.Tx) error {
		return p.claimAndHandle(ctx, tx, a, p.qualify("inbox_claim_all")+`($1, $2)`, p.Name, headers)
	})
	a.duration = time.Since(began)
	return a
}

// claimAndHandle sets the keys of the attempt's events, and calls the handler for the new ones. claim is the call of an SQL function
// that returns a row for each event.
func (p *process) claimAndHandle(ctx context.Context, tx pgx.Tx, a attempt, claim string, args ...any) error {
	rows, err := tx.Query(ctx, `select is_new, source, event_id, version from `+claim, args...)
	if err != nil {
		return p.explain(err)
	}
	defer rows.Close()
	newEvents := make([]Event, 0, len(a.events))
	for i := 0; rows.Next(); i++ {
		e := &a.events[i]
		if err := rows.Scan(&a.isNew[i], &e.Source, &e.ID, &e.Version); err != nil {
			return err
		}
		if a.isNew[i] {
			newEvents = append(newEvents, *e)
		}
	}
	if err := rows.Err(); err != nil {
		return p.explain(err)
	}
	return p.callHandler(ctx, tx, newEvents)
}

func (p *process) reportSuccess(a attempt) {
	for i, e := range a.events {
		result := ResultRepeat
		if a.isNew[i] {
			result = ResultHandled
		}
		p.report(Outcome{Result: result, Event: e, Duration: a.duration})
	}
}

// handleFailure saves a dead letter if waiting won't help, and then returns 0. Otherwise it returns the delay before the next attempt.
func (p *process) handleFailure(ctx context.Context, m message, a attempt) time.Duration {
	outcome := Outcome{Result: ResultFailed, Event: a.events[0], Err: a.err, Duration: a.duration}
	p.failures.add(m.sequence.Stream, a.err)
	if isMalformed(a.err) || p.failures.isHopeless() {
		err := p.saveDeadLetter(ctx, m, a.err)
		if err == nil {
			p.log.Error("never handled: see the table dead_letters", "event", outcome.Event.ID, "subject", m.Subject(), "error", a.err)
			outcome.Result = ResultDeadLetter
			p.report(outcome)
			return 0
		}
		outcome.Err = fmt.Errorf("%w; and its dead letter can't be saved: %w", a.err, err)
	}
	delay := p.failures.delay()
	p.log.Warn("not handled yet", "event", outcome.Event.ID, "again_in", delay, "error", outcome.Err)
	p.report(outcome)
	return delay
}
