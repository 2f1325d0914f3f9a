package main

// This file measures the inbox's concurrency on a backlog, and its memory.

import (
	"context"
	"errors"
	"fmt"
	"time"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv/machine"
	"outbox-relay/internal/tools/bench/measure"
)

var concurrencyColumns = []string{"inbox with concurrency", "events/s", "ratio to 1.2.0", "ratio to a pool in Go that keeps no order"}

// concurrencyCase is a workload whose variants run by turns.
type concurrencyCase struct {
	name string
	// sleep is how long the handler's statement takes, in seconds.
	sleep     float64
	isDistant bool
	// keySQL is the aggregate id of row i.
	keySQL        string
	events        int
	variables     []string
	concurrencies []int
}

var concurrencyCases = []concurrencyCase{
	{name: "a handler of 20 ms", sleep: 0.02, keySQL: `i % 1000`, events: 10_000, concurrencies: []int{8, 32}},
	{name: "the same, and one key has a tenth", sleep: 0.02, keySQL: `least(i % 10, 1) * i`, events: 20_000, concurrencies: []int{8, 32}},
	{name: "at a distance, batches of 100", isDistant: true, keySQL: `i % 1000`, events: 30_000, variables: []string{"BATCH=100"}, concurrencies: []int{8}},
}

func (s *servers) compareConcurrency(ctx context.Context, p plan, round int, sheet *measure.Sheet) error {
	languages, err := s.buildRecorders(ctx)
	if err != nil {
		return err
	}
	for _, c := range concurrencyCases {
		// For each concurrency, the pool is followed by each language. The released libraries come last.
		var runs []inboxRun
		for _, concurrency := range c.concurrencies {
			variables := append([]string{fmt.Sprint("CONCURRENCY=", concurrency)}, c.variables...)
			runs = append(runs, inboxRun{program: s.pool, variables: variables})
			for _, language := range languages {
				runs = append(runs, inboxRun{program: language.current, variables: variables})
			}
		}
		for _, language := range languages {
			runs = append(runs, inboxRun{program: language.released, variables: c.variables})
		}
		rates := make([]float64, len(runs))
		for i := range measure.Turns(len(runs), round) {
			if rates[i], err = s.measureConcurrency(ctx, p, c, runs[i]); err != nil {
				return fmt.Errorf("%s, %v: %w", c.name, runs[i].variables, err)
			}
		}
		released := rates[len(rates)-len(languages):]
		for i, concurrency := range c.concurrencies {
			group := rates[i*(1+len(languages)):]
			for j, language := range languages {
				rate := group[1+j]
				sheet.Add(fmt.Sprintf("%s, %s, concurrency %d", language.name, c.name, concurrency), rate, rate/released[j], rate/group[0])
			}
		}
	}
	return nil
}

// measureConcurrency returns the rate in the second half of the time. Before the window has filled, a frequent key costs nothing.
func (s *servers) measureConcurrency(ctx context.Context, p plan, c concurrencyCase, run inboxRun) (rate float64, err error) {
	var roundTrip time.Duration
	if c.isDistant {
		roundTrip = p.roundTrip
	}
	err = s.withInbox(ctx, &run, roundTrip, func() error {
		err := run.publishBacklog(ctx, c.events, c.keySQL, `repeat(md5(i::text), 5)`)
		if err == nil && c.sleep > 0 {
			err = postgres.Each(ctx, run.db.SQL, fmt.Sprintf(`alter table effects add slept text default pg_sleep(%g)::text`, c.sleep))
		}
		if err != nil {
			return err
		}
		rate, err = run.measureSteadyRate(ctx, c.events, 2*p.pace)
		return err
	})
	return rate, err
}

// measureSteadyRate runs the recorder for so many events, or until the limit. It returns the rate in the second half of that time.
func (r *inboxRun) measureSteadyRate(ctx context.Context, events int, limit time.Duration) (float64, error) {
	err := r.withRecorder(func(int) error {
		return errors.Join(r.awaitEffects(ctx, 1, time.Minute), r.awaitEffects(ctx, events, limit))
	})
	if err != nil {
		return 0, err
	}
	return postgres.Value[float64](ctx, r.db.SQL, `select (count(*) - 1) / extract(epoch from max(at) - min(at))::float8
		from effects where at > (select min(at) + (max(at) - min(at)) / 2 from effects)`)
}

// publishBacklog has the relay publish so many events. keySQL and textSQL are expressions of the number i.
func (r *inboxRun) publishBacklog(ctx context.Context, events int, keySQL, textSQL string) error {
	relay, err := r.start()
	if err != nil {
		return err
	}
	_, err = r.db.SQL.Exec(ctx, `insert into events (aggregate_type, aggregate_id, event_type, payload)
		select 'order', 'order-' || (`+keySQL+`), 'placed', jsonb_build_object('text', `+textSQL+`) from generate_series(1, $1) as i`, events)
	if err == nil {
		err = relay.awaitCheckpoint(ctx, r.db, fmt.Sprint(`stream_sequence >= `, events))
	}
	return errors.Join(err, relay.stop())
}

var inboxMemoryColumns = []string{"inbox memory, concurrency 4, events of 1 MB", "peak MiB"}

// compareInboxMemory has a handler that is slower than NATS, so that the window is full.
func (s *servers) compareInboxMemory(ctx context.Context, _ plan, _ int, sheet *measure.Sheet) error {
	languages, err := s.buildRecorders(ctx)
	if err != nil {
		return err
	}
	for _, language := range languages {
		for _, size := range []struct{ window, backlog int }{{16, 100}, {64, 100}, {64, 1000}} {
			run := inboxRun{program: language.current, variables: []string{"CONCURRENCY=4", fmt.Sprint("WINDOW=", size.window)}}
			var peak int64
			err := s.withInbox(ctx, &run, 0, func() error {
				if err := run.publishBacklog(ctx, size.backlog, `i`, `repeat('x', 1000000)`); err != nil {
					return err
				}
				return run.withRecorder(func(pid int) (err error) {
					if err = run.awaitEffects(ctx, size.backlog, 2*time.Minute); err == nil {
						peak, err = machine.Peak.Of(pid)
					}
					return err
				})
			})
			if err != nil {
				return err
			}
			sheet.Add(fmt.Sprintf("%s, window %d, backlog %d", language.name, size.window, size.backlog), float64(peak>>20))
		}
	}
	return nil
}
