package inbox

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/inbox/internal/core"
)

// saveLetter saves a message in dead_letters, and reports whether its event was new. Without a cause, it is a follower.
func (p *process) saveLetter(ctx context.Context, tx pgx.Tx, link link, m core.Message, key, cause []byte) (isNew bool, err error) {
	err = p.callFunction(ctx, tx, &isNew, "inbox_save_letter",
		p.Name, link.durableID, link.instance, m.Delivery, m.Sequence, m.StoredAt, []byte(m.Subject), formatHeader(m.Header), key, m.Data, cause)
	return isNew, err
}

// saveDeadLetter saves the message of the attempt that has just failed.
func (p *process) saveDeadLetter(ctx context.Context, m core.Message) {
	link := p.link
	a := p.failed
	p.begin(func() func() {
		var isNew bool
		err := p.runOwnTransaction(ctx, p.timeout(), func(ctx context.Context, tx pgx.Tx) (err error) {
			isNew, err = p.saveLetter(ctx, tx, link, m, a.keys[0], []byte(a.err.Error()))
			return err
		})
		return func() {
			switch {
			case err != nil:
				p.failed.err = fmt.Errorf("%w; and its dead letter can't be saved: %w", a.err, err)
			case isNew:
				p.log.Error("never handled: see the table dead_letters", "event", a.events[0].ID, "subject", m.Subject, "error", a.err)
				p.reportFailure(ResultDeadLetter, a)
			default:
				p.report(Outcome{Result: ResultRepeat, Event: a.events[0], Duration: a.duration})
			}
			p.core.Saved(err == nil)
		}
	})
}

// retryDeadLetter makes one attempt at the oldest dead letter whose column retry is true. A failure resets that column.
func (p *process) retryDeadLetter(ctx context.Context) {
	link := p.link
	p.begin(func() func() {
		letter, a := p.attemptDeadLetter(ctx, link)
		isAttempted := letter != nil && *letter != 0
		err := a.err
		if isAttempted && err != nil {
			err = p.queryRow(ctx, nil, "inbox_retry_failed", *letter, []byte(a.err.Error()))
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
	t := p.newHandlerTransaction()
	t.opening.Queue(`select `+p.formatCall("inbox_lock_retry", 4), p.Name, link.durableID, link.instance, link.subjects).
		QueryRow(func(row pgx.Row) error { return row.Scan(&letter) })
	a.err = p.runHandlerTransaction(ctx, t, func(ctx context.Context, tx pgx.Tx) error {
		if letter == nil || *letter == 0 {
			return nil
		}
		var source, id, version string
		var subject, headers, payload []byte
		err := tx.QueryRow(ctx, `select result, source, event_id, version, subject, headers, payload from `+p.formatCall("inbox_claim_letter", 1), *letter).
			Scan((*string)(&a.results[0]), &source, &id, &version, &subject, &headers, &payload)
		if err != nil {
			return p.explain(err)
		}
		e := newEvent(string(subject), parseHeader(headers), payload)
		e.Source = source
		e.ID = id
		e.Version = version
		a.events[0] = e
		return p.callHandler(ctx, tx, a.listNewEvents())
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
	p.log.Error("a dead letter has failed again", "id", letter, "error", a.err)
	p.reportFailure(ResultDeadLetter, a)
}
