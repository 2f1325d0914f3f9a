package inbox

import (
	"context"
	"log/slog"
	"time"

	"outbox-relay/inbox/internal/core"
)

// attempt is one transaction for one or more events.
type attempt struct {
	events []Event
	// keys has the result of Consumer.Key for each event. A nil element stands for the default.
	keys [][]byte
	// results has that of each event's claim. It is valid only if err is nil.
	results []Result
	// hasReachedHandler is true if the handler was called, or if Key has failed.
	hasReachedHandler bool
	duration          time.Duration
	err               error
}

func newAttempt(events ...Event) attempt {
	return attempt{events: events, keys: make([][]byte, len(events)), results: make([]Result, len(events))}
}

// handle claims the events and calls the handler for the new ones, in one transaction.
func (p *process) handle(ctx context.Context, action core.Handle) {
	link := p.link
	batch := action.Messages
	job := batch[0].Sequence
	p.begin(func() func() {
		events := make([]Event, len(batch))
		for i, m := range batch {
			events[i] = newEvent(m.Subject, m.Header, m.Data)
		}
		a := newAttempt(events...)
		began := time.Now()
		a.err = p.readKeys(a)
		a.hasReachedHandler = a.err != nil
		if a.err == nil {
			var claims []claim
			a.err = p.runHandlerTransaction(ctx, job, p.newClaimCall(&claims, link, action, a.keys), func(ctx context.Context, tx handlerCaller) error {
				for i, c := range claims {
					a.applyClaim(i, c)
				}
				if err := p.saveFollowers(ctx, tx, link, batch, a); err != nil {
					return err
				}
				return a.handleNewEvents(ctx, tx)
			})
		}
		a.duration = time.Since(began)
		return func() {
			kind := classifyFailure(a)
			if kind == core.None {
				p.reportSuccess(a)
			} else if kind != core.Unlinked {
				p.failed[job] = a
			}
			p.core.Handled(job, kind, a.duration)
		}
	})
}

// readKeys sets the attempt's order keys, if the user has a function for them.
func (c *Consumer) readKeys(a attempt) (err error) {
	if c.Key == nil {
		return nil
	}
	defer recoverPanic(&err)
	for i, e := range a.events {
		a.keys[i] = []byte(c.Key(e))
	}
	return nil
}

// newClaimCall returns the call that claims the messages. Its result has a claim for each.
func (p *process) newClaimCall(result *[]claim, link link, action core.Handle, keys [][]byte) call {
	batch := action.Messages
	var newestDelivery uint64
	sequences := make([]int64, len(batch))
	times := make([]int64, len(batch))
	subjects := make([][]byte, len(batch))
	headers := make([][]byte, len(batch))
	for i, m := range batch {
		newestDelivery = max(newestDelivery, m.Delivery)
		sequences[i] = int64(m.Sequence)
		times[i] = m.StoredAt
		subjects[i] = []byte(m.Subject)
		headers[i] = formatHeader(m.Header)
	}
	return newCall(result, "inbox_claim_messages", p.Name, link.durableID, link.instance, newestDelivery, sequences, times, subjects, headers, keys, action.Seen)
}

// applyClaim sets the result of event i, and the key that the inbox has recorded for it.
func (a attempt) applyClaim(i int, c claim) {
	a.results[i] = c.Result
	a.events[i].Source = c.Source
	a.events[i].ID = c.EventID
	a.events[i].Version = c.Version
}

// saveFollowers saves the messages that the claim has found held.
func (p *process) saveFollowers(ctx context.Context, tx caller, link link, batch []core.Message, a attempt) error {
	for i, m := range batch {
		if a.results[i] != ResultFollower {
			continue
		}
		var isNew bool
		if err := tx.call(ctx, newCall(&isNew, "inbox_save_letter", p.listLetterValues(link, m, a.keys[i], nil)...)); err != nil {
			return err
		}
		if !isNew {
			a.results[i] = ResultRepeat
		}
	}
	return nil
}

func (a attempt) listNewEvents() []Event {
	events := make([]Event, 0, len(a.events))
	for i, e := range a.events {
		if a.results[i] == ResultHandled {
			events = append(events, e)
		}
	}
	return events
}

func (p *process) reportSuccess(a attempt) {
	if a.hasReachedHandler {
		p.succeededAt = time.Now()
	}
	for i, e := range a.events {
		if a.results[i] == ResultFollower {
			p.logRarely(slog.LevelWarn, "a dead letter holds later events with its order key, so they are saved in dead_letters, too: they are handled after it")
		}
		p.report(Outcome{Result: a.results[i], Event: e, Duration: a.duration})
	}
}

func (p *process) reportFailure(result Result, a attempt) {
	p.report(Outcome{Result: result, Event: a.events[0], Err: a.err, Duration: a.duration})
}

// takeFailed returns a job's failed attempt, and forgets it.
func (p *process) takeFailed(job uint64) attempt {
	a := p.failed[job]
	delete(p.failed, job)
	return a
}

func (p *process) reportSplit(split core.Split) {
	a := p.takeFailed(split.Job)
	p.log.Info("a batch has failed: trying its events again, beginning with one", "events", len(a.events), "error", a.err)
}

func (p *process) reportPostponement(postpone core.Postpone) {
	a := p.takeFailed(postpone.Job)
	p.log.Warn("not handled yet", "event", a.events[0].ID, "again_in", postpone.Delay, "error", a.err)
	p.reportFailure(ResultFailed, a)
}

// offer asks the database about messages of other subjects, up to the first that isn't dropped.
func (p *process) offer(ctx context.Context, messages []core.Message) {
	link := p.link
	p.begin(func() func() {
		dropped := 0
		var verdict core.Verdict
		err := p.db.runOwnTransaction(ctx, p.timeout(), func(ctx context.Context, tx caller) error {
			for _, m := range messages {
				err := tx.call(ctx, newCall((*string)(&verdict), "inbox_offer",
					p.Name, link.durableID, link.instance, m.Delivery, m.Sequence, m.StoredAt, []byte(m.Subject), formatHeader(m.Header), m.Data))
				if err != nil || verdict != core.Dropped {
					return err
				}
				dropped++
			}
			return nil
		})
		if err == nil {
			return func() { p.core.Offered(messages[0].Sequence, dropped, verdict) }
		}
		return func() {
			p.logRarely(slog.LevelWarn, "waiting for Postgres", "error", err)
			p.core.Offered(messages[0].Sequence, 0, core.Unknown)
		}
	})
}
