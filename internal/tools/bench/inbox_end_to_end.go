package main

// This file measures the whole way of committed events to their effects, next to the relay by itself.

import (
	"context"
	"errors"
	"fmt"
	"time"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/tools/bench/measure"
)

var endToEndColumns = []string{"from commit to effect, a handler for the whole batch", "events/s", "ratio to the relay alone"}

var endToEndVariants = []struct {
	name      string
	variables []string
}{
	{"batches of 100", []string{"BATCH=100", "WHOLE_BATCH=1"}},
	{"batches of 1,000", []string{"BATCH=1000", "WHOLE_BATCH=1"}},
	{"batches of 100, concurrency 4", []string{"BATCH=100", "WHOLE_BATCH=1", "CONCURRENCY=4"}},
}

func (s *servers) compareEndToEnd(ctx context.Context, p plan, round int, sheet *measure.Sheet) error {
	languages, err := s.buildRecorders(ctx)
	if err != nil {
		return err
	}
	names := []string{"the relay alone"}
	runs := []inboxRun{{program: recorder{tablesSQL: s.pool.tablesSQL}}}
	for _, language := range languages {
		for _, variant := range endToEndVariants {
			names = append(names, language.name+", "+variant.name)
			runs = append(runs, inboxRun{program: language.current, variables: variant.variables})
		}
	}
	rates := make([]float64, len(runs))
	for i := range measure.Turns(len(runs), round) {
		run := runs[i]
		err := s.withInbox(ctx, &run, 0, func() (err error) {
			rates[i], err = run.measureEndToEnd(ctx, 3*p.backlog)
			return err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", names[i], err)
		}
	}
	for i, name := range names {
		sheet.Add(name, rates[i], rates[i]/rates[0])
	}
	return nil
}

// measureEndToEnd commits the events while the relay is stopped. It returns the rate from the relay's start to the last effect.
// Without a program, the time ends when the relay has published them all.
func (r *inboxRun) measureEndToEnd(ctx context.Context, events int) (rate float64, err error) {
	const perTransaction = 100
	if err := r.publishBacklog(ctx, 1, `i`, `''`); err != nil { // that creates the slot and the stream
		return 0, err
	}
	for range events / perTransaction {
		if _, err := r.db.SQL.Exec(ctx, insertTimedEvents, perTransaction); err != nil {
			return 0, err
		}
	}
	if err := postgres.Each(ctx, r.db.SQL, `checkpoint`); err != nil {
		return 0, err
	}
	timeRelay := func(await func() error) error {
		began := time.Now()
		relay, err := r.start()
		if err != nil {
			return err
		}
		err = errors.Join(relay.awaitCheckpoint(ctx, r.db, fmt.Sprint(`stream_sequence > `, events)), await())
		rate = float64(events) / time.Since(began).Seconds()
		return errors.Join(err, relay.stop())
	}
	if r.program.command == nil {
		err = timeRelay(func() error { return nil })
		return rate, err
	}
	err = r.withRecorder(func(int) error {
		return errors.Join(r.awaitEffects(ctx, 1, time.Minute), timeRelay(func() error { return r.awaitIdleRecorder(ctx) }))
	})
	return rate, err
}

// awaitIdleRecorder asks NATS, since counting the effects would take CPU from Postgres.
func (r *inboxRun) awaitIdleRecorder(ctx context.Context) error {
	return await(ctx, "the last ack", 20*time.Millisecond, func() (bool, error) {
		consumer, err := r.broker.js.Consumer(ctx, stream, "recorder")
		return err == nil && consumer.CachedInfo().NumPending == 0 && consumer.CachedInfo().NumAckPending == 0, err
	})
}
