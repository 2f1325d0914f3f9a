package inbox

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"outbox-relay/inbox/internal/core"
)

// listLetterValues returns the arguments of inbox_save_letter. Without a cause, the letter is a follower.
func (p *process) listLetterValues(link link, m core.Message, key, cause []byte) []any {
	return []any{p.Name, link.durableID, link.instance, m.Delivery, m.Sequence, m.StoredAt, []byte(m.Subject), formatHeader(m.Header), key, m.Data, cause}
}

// saveDeadLetter saves the message of an attempt that has just failed. For a failure that may pass, it does so only after the time limit.
func (p *process) saveDeadLetter(ctx context.Context, save core.Save) {
	m := save.Message
	a := p.takeFailed(m.Sequence)
	var millisSinceSuccess *int64
	if !p.succeededAt.IsZero() {
		millisSinceSuccess = new(time.Since(p.succeededAt).Milliseconds())
	}
	args := p.listLetterValues(p.link, m, a.keys[0], []byte(a.err.Error()))
	args = append(args, save.Seen, string(save.Reason), p.timeLimit().Milliseconds(), millisSinceSuccess)
	mayPass := save.Reason == core.SaveFailing || save.Reason == core.SaveBlocking
	p.begin(func() func() {
		var result Result
		err := p.db.runOwnTransaction(ctx, p.timeout(), func(ctx context.Context, tx caller) error {
			return tx.call(ctx, newCall((*string)(&result), "inbox_save_failure", args...))
		})
		if err != nil {
			result = ResultFailed
		}
		if err != nil && mayPass {
			a.err = fmt.Errorf("%w; and that failure can't be recorded: %w", a.err, err)
		} else if err != nil {
			a.err = fmt.Errorf("%w; and its dead letter can't be saved: %w", a.err, err)
		}
		return func() {
			p.reportSave(m, a, result, mayPass)
			p.core.Saved(m.Sequence, result != ResultFailed)
		}
	})
}

func (p *process) reportSave(m core.Message, a attempt, result Result, mayPass bool) {
	switch {
	case result == ResultFailed:
		p.failed[m.Sequence] = a
	case result == ResultRepeat:
		p.report(Outcome{Result: ResultRepeat, Event: a.events[0], Duration: a.duration})
	case mayPass:
		p.log.Error("an event keeps failing: it is saved in dead_letters, and retried automatically. Later events with its key wait for it",
			"event", a.events[0].ID, "subject", m.Subject, "error", a.err)
		p.reportFailure(ResultDeadLetter, a)
	default:
		p.log.Error("never handled: see the table dead_letters", "event", a.events[0].ID, "subject", m.Subject, "error", a.err)
		p.reportFailure(ResultDeadLetter, a)
	}
}

// retryDeadLetter makes one attempt at the oldest dead letter whose column retry is true. A failure resets that column.
func (p *process) retryDeadLetter(ctx context.Context) {
	link := p.link
	p.begin(func() func() {
		letter, a := p.attemptDeadLetter(ctx, link)
		isAttempted := letter != nil && *letter != 0
		err := a.err
		if isAttempted && err != nil {
			err = p.db.call(ctx, newCall(nil, "inbox_reschedule", *letter, []byte(a.err.Error()), classifyFailure(a) == core.Malformed, p.timeLimit() > 0))
		}
		return func() {
			if isAttempted {
				p.reportRetry(*letter, a)
			}
			if err != nil && !hasCode(err, codeUnlinked) {
				p.logRarely(slog.LevelWarn, "can't use the table dead_letters", "error", err)
			}
			p.core.Retried(letter != nil && err == nil)
		}
	})
}

// attemptDeadLetter deletes a dead letter and calls the handler, in one transaction. letter is the result of inbox_lock_retry.
func (p *process) attemptDeadLetter(ctx context.Context, link link) (letter *int64, a attempt) {
	a = newAttempt(Event{})
	began := time.Now()
	lock := newCall(&letter, "inbox_lock_retry", p.Name, link.durableID, link.instance, link.subjects)
	a.err = p.runHandlerTransaction(ctx, core.RetryJob, lock, func(ctx context.Context, tx handlerCaller) error {
		if letter == nil || *letter == 0 {
			return nil
		}
		var claims []claim
		if err := tx.call(ctx, newCall(&claims, "inbox_claim_letter", *letter)); err != nil {
			return err
		}
		saved := claims[0]
		a.events[0] = newEvent(string(saved.Subject), parseHeader(saved.Headers), saved.Payload)
		a.applyClaim(0, saved)
		return a.handleNewEvents(ctx, tx)
	})
	a.duration = time.Since(began)
	return letter, a
}

func (p *process) reportRetry(letter int64, a attempt) {
	if a.err == nil {
		p.log.Info("handled a dead letter", "id", letter)
		p.reportSuccess(a)
		return
	}
	p.log.Error("a dead letter has failed again", "id", letter, "event", a.events[0].ID, "error", a.err)
	p.reportFailure(ResultDeadLetter, a)
}
