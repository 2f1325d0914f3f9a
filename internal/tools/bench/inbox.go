package main

// This file compares the inbox's libraries with those of 1.2.0. The handler has one statement.

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/tools/bench/measure"
)

var inboxColumns = []string{"inbox", "a backlog, events/s", "ratio to 1.2.0", "from commit to effect, events/s", "at 25 events/s, p50 ms", "ratio to 1.2.0"}

var inboxVariants = []struct {
	name      string
	variables []string
}{
	{"single events", nil},
	{"batches of 100", []string{"BATCH=100"}},
	{"a handler for the whole batch", []string{"BATCH=100", "WHOLE_BATCH=1"}},
}

// inboxBacklog is the most events of a measurement. A slower variant ends after plan.pace.
const inboxBacklog = 30_000

// inboxFigures are the results of one variant.
type inboxFigures struct {
	// backlogRate is the events per second that it handles from a stream that has them already.
	backlogRate float64
	// liveRate is the same while the application commits them, and the relay publishes them.
	liveRate float64
	// latency is the median of the milliseconds from an insert to its effect, at low traffic.
	latency float64
}

func (s *servers) compareInboxes(ctx context.Context, p plan, round int, sheet *measure.Sheet) error {
	languages, err := s.buildRecorders(ctx)
	if err != nil {
		return err
	}
	for _, language := range languages {
		for _, roundTrip := range []time.Duration{0, p.roundTrip} {
			for _, variant := range inboxVariants {
				name := fmt.Sprintf("%s, %s away, %s", language.name, roundTrip, variant.name)
				programs := []recorder{language.released, language.current}
				runs := make([]inboxFigures, len(programs))
				for i := range measure.Turns(len(programs), round) {
					run := inboxRun{program: programs[i], variables: variant.variables, limit: p.pace / 2}
					if runs[i], err = s.measureInbox(ctx, run, roundTrip); err != nil {
						return fmt.Errorf("%s: %w", name, err)
					}
				}
				released := runs[0]
				current := runs[1]
				sheet.Add(name, current.backlogRate, current.backlogRate/released.backlogRate, current.liveRate, current.latency, current.latency/released.latency)
			}
		}
	}
	return nil
}

// inboxRun is the measurement of one variant.
type inboxRun struct {
	publisher
	program   recorder
	variables []string
	// limit is how long each figure is measured.
	limit time.Duration
}

func (s *servers) measureInbox(ctx context.Context, run inboxRun, roundTrip time.Duration) (figures inboxFigures, err error) {
	err = s.withInbox(ctx, &run, roundTrip, func() (err error) {
		figures, err = run.measure(ctx)
		return err
	})
	return figures, err
}

// withInbox gives the run its servers, and calls use. Postgres syncs its commits. Only the consumer is at a distance.
func (s *servers) withInbox(ctx context.Context, run *inboxRun, roundTrip time.Duration, use func() error) error {
	if err := s.outboxes.Admin(ctx, `alter system set fsync = on`, `select pg_reload_conf()`); err != nil {
		return err
	}
	err := s.withPublisher(ctx, "mark", 0, 1, func(p publisher) error {
		run.publisher = p
		return run.withDistance(roundTrip, use)
	}, run.program.tablesSQL, `create table effects (payload jsonb, at timestamptz not null default clock_timestamp())`)
	return errors.Join(err, s.outboxes.Admin(ctx, `alter system reset fsync`, `select pg_reload_conf()`))
}

// withDistance adds the servers' URLs to the variables, and calls use. Unless roundTrip is 0, they are those of proxies.
func (r *inboxRun) withDistance(roundTrip time.Duration, use func() error) (err error) {
	for variable, server := range map[string]string{"DATABASE_URL": r.db.URL, "NATS_URL": r.broker.url()} {
		address, parseErr := url.Parse(server)
		if parseErr != nil {
			return parseErr
		}
		if roundTrip > 0 {
			proxy, startErr := startDelayProxy(address.Host, roundTrip)
			if startErr != nil {
				return startErr
			}
			defer func() { err = errors.Join(err, proxy.process.stop()) }()
			address.Host = proxy.address
		}
		r.variables = append([]string{variable + "=" + address.String(), "QUIET=1"}, r.variables...)
	}
	return use()
}

func (r *inboxRun) measure(ctx context.Context) (figures inboxFigures, err error) {
	relay, err := r.start()
	if err != nil {
		return figures, err
	}
	err = r.withRecorder(func(int) (err error) {
		if figures.latency, err = r.measureLatency(ctx); err == nil {
			figures.liveRate, err = r.measureLiveRate(ctx)
		}
		return err
	})
	if err == nil {
		err = relay.awaitCheckpoint(ctx, r.db, fmt.Sprint(`stream_sequence >= `, inboxBacklog))
	}
	if err := errors.Join(err, relay.stop()); err != nil {
		return figures, err
	}
	figures.backlogRate, err = r.measureBacklog(ctx)
	return figures, err
}

func (r *inboxRun) withRecorder(use func(pid int) error) error {
	cmd := exec.Command(r.program.command[0], r.program.command[1:]...)
	cmd.Env = r.variables
	process, err := startLogged(cmd)
	if err != nil {
		return err
	}
	err = use(cmd.Process.Pid)
	hasEndedEarly := !process.Running()
	_ = process.Signal(syscall.SIGTERM) // it may have ended already
	process.ExitCode()
	if hasEndedEarly || strings.Contains(process.log.String(), "not handled yet") {
		return errors.Join(err, fmt.Errorf("the consumer has failed:\n%s", &process.log))
	}
	return err
}

const insertTimedEvents = `insert into events (aggregate_type, aggregate_id, event_type, payload)
	select 'order', 'order-' || i, 'placed', jsonb_build_object('at', clock_timestamp(), 'text', repeat(md5(i::text), 5)) from generate_series(1, $1) as i`

func (r *inboxRun) measureLatency(ctx context.Context) (float64, error) {
	const warmUp = 10 // backends plan their statements again for the first five runs
	const interval = 40 * time.Millisecond
	events := warmUp + int(r.limit/interval)
	for n := 1; n <= events; n++ {
		if _, err := r.db.SQL.Exec(ctx, insertTimedEvents, 1); err != nil {
			return 0, err
		}
		time.Sleep(interval) // asking for the effect meanwhile would take CPU from the consumer
		if err := r.awaitEffects(ctx, n, time.Minute); err != nil {
			return 0, err
		}
	}
	return postgres.Value[float64](ctx, r.db.SQL, `select percentile_cont(0.5) within group (order by ms)
		from (select 1000 * extract(epoch from at - (payload ->> 'at')::timestamptz)::float8 as ms from effects order by at offset $1) as delays`, warmUp)
}

func (r *inboxRun) measureLiveRate(ctx context.Context) (float64, error) {
	const perTransaction = 100
	if _, err := r.db.SQL.Exec(ctx, `truncate effects`); err != nil {
		return 0, err
	}
	for range inboxBacklog / perTransaction {
		if _, err := r.db.SQL.Exec(ctx, insertTimedEvents, perTransaction); err != nil {
			return 0, err
		}
	}
	if err := r.awaitEffects(ctx, inboxBacklog, r.limit); err != nil {
		return 0, err
	}
	return postgres.Value[float64](ctx, r.db.SQL, `select count(*) / extract(epoch from max(at) - min((payload ->> 'at')::timestamptz))::float8 from effects`)
}

// measureBacklog has a new durable consumer read the stream again, with an empty inbox.
func (r *inboxRun) measureBacklog(ctx context.Context) (float64, error) {
	err := errors.Join(r.broker.js.DeleteConsumer(ctx, stream, "recorder"), postgres.Each(ctx, r.db.SQL, `truncate effects, inbox`, `checkpoint`))
	if err == nil {
		err = r.withRecorder(func(int) error {
			return errors.Join(r.awaitEffects(ctx, 1, time.Minute), r.awaitEffects(ctx, inboxBacklog, r.limit))
		})
	}
	if err != nil {
		return 0, err
	}
	return postgres.Value[float64](ctx, r.db.SQL, `select (count(*) - 1) / extract(epoch from max(at) - min(at))::float8 from effects`)
}

// awaitEffects returns once there are n effects, or the limit has passed.
func (r *inboxRun) awaitEffects(ctx context.Context, n int, limit time.Duration) error {
	deadline := time.Now().Add(limit)
	return await(ctx, "the effects", 250*time.Millisecond, func() (bool, error) {
		effects, err := postgres.Value[int](ctx, r.db.SQL, `select count(*) from effects`)
		return effects >= n || time.Now().After(deadline), err
	})
}
