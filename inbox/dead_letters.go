package inbox

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
)

func (p *process) saveDeadLetter(ctx context.Context, m message, cause error) error {
	return p.callFunction(ctx, p.qualify("inbox_dead_letter")+`($1, $2, $3, $4, $5)`,
		p.Name, []byte(m.Subject()), formatHeader(m.Headers()), m.Data(), []byte(cause.Error()))
}

// retryDeadLetters makes one attempt at each dead letter whose column retry is true. A failure resets that column.
func (p *process) retryDeadLetters(ctx context.Context) {
	for ctx.Err() == nil {
		letter, a := p.attemptOldestDeadLetter(context.WithoutCancel(ctx))
		err := a.err
		switch {
		case letter == 0 && errors.Is(err, pgx.ErrNoRows):
			return
		case err == nil:
			p.log.Info("handled a dead letter", "id", letter)
			p.reportSuccess(a)
		case letter != 0:
			p.log.Error("a dead letter has failed again", "id", letter, "error", err)
			p.report(Outcome{Result: ResultDeadLetter, Event: a.events[0], Err: err, Duration: a.duration})
			err = p.callFunction(context.WithoutCancel(ctx), p.qualify("inbox_retry_failed")+`($1, $2)`, letter, []byte(err.Error()))
		}
		if err != nil {
			p.log.Warn("can't use the table dead_letters", "error", err)
			return
		}
	}
}

// attemptOldestDeadLetter deletes a dead letter and calls the handler, in one transaction. It returns the letter's id, or 0 if it
// hasn't read one.
func (p *process) attemptOldestDeadLetter(ctx context.Context) (letter int64, a attempt) {
	a = attempt{events: make([]Event, 1), isNew: make([]bool, 1)}
	began := time.Now()
	a.err = p.runTransaction(ctx, func(ctx context.Context, tx pgx.Tx) error {
		var subject string
		var headerJSON, payload []byte
		err := tx.QueryRow(ctx, `select letter, subject, header, payload from `+p.qualify("inbox_next_retry")+`($1)`, p.Name).
			Scan(&letter, &subject, &headerJSON, &payload)
		if err != nil {
			return p.explain(err)
		}
		var header nats.Header
		if err := json.Unmarshal(headerJSON, &header); err != nil {
			return err
		}
		a.events[0] = newEvent(subject, header, payload)
		return p.claimAndHandle(ctx, tx, a, p.qualify("inbox_claim_retry")+`($1)`, letter)
	})
	a.duration = time.Since(began)
	return letter, a
}

// callFunction calls one of the inbox's functions in a transaction of its own.
func (p *process) callFunction(ctx context.Context, call string, args ...any) error {
	return p.explain(p.runTransaction(ctx, func(ctx context.Context, tx pgx.Tx) error {
		_, err := tx.Exec(ctx, `select `+call, args...)
		return err
	}))
}
