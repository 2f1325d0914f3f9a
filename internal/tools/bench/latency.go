package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/test/testenv/machine"
	"outbox-relay/internal/tools/bench/measure"
)

// share is of the most that can be inserted and relayed at once.
const share = 0.8

// responsiveness measures latency at each pace, and what an idle relay uses. Here
// commits are synced to disk, as in an application's Postgres.
func (s *servers) responsiveness(ctx context.Context, p plan, r *Report, progress io.Writer) (err error) {
	if len(p.paces) == 0 && p.idle == 0 {
		return nil
	}
	if err := s.outboxes.Admin(ctx, `alter system set fsync = on`, `select pg_reload_conf()`); err != nil {
		return err
	}
	b, err := s.startBroker(ctx, 1, nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.close()) }()
	for i := range p.rounds {
		for j := range r.Latency {
			l := &r.Latency[j]
			run, err := s.latency(ctx, b, l.Pace, p.pace)
			if err != nil {
				return fmt.Errorf("latency at %s: %w", l.Pace.Name, err)
			}
			l.Runs = append(l.Runs, run)
			fmt.Fprintf(progress, "round %d, latency at %s: %.0f/s, p50 %.2f ms, p99 %.2f ms\n", i+1, l.Pace.Name, run.Rate, run.P50, run.P99)
		}
		if p.idle == 0 {
			continue
		}
		idle, err := s.idle(ctx, b, p.idle)
		if err != nil {
			return fmt.Errorf("idle: %w", err)
		}
		r.Idle = append(r.Idle, idle)
	}
	return nil
}

// withRelay runs use next to a relay that streams from a fresh outbox.
func (s *servers) withRelay(ctx context.Context, b *broker, afterPublish string, use func(*measure.Database, *relay) error) (err error) {
	d, err := s.outboxes.NewDatabase(ctx, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.Drop(ctx)) }()
	r, err := s.startRelay(d, b, "OUTBOX_AFTER_PUBLISH="+afterPublish)
	if err != nil {
		return err
	}
	err = r.awaitCheckpoint(ctx, d, streaming)
	if err == nil {
		err = use(d, r)
	}
	err = errors.Join(err, r.stop())
	return errors.Join(err, b.js.DeleteStream(context.WithoutCancel(ctx), stream))
}

// idle watches a relay that has nothing to do.
func (s *servers) idle(ctx context.Context, b *broker, length time.Duration) (idle Idle, err error) {
	err = s.withRelay(ctx, b, "keep", func(_ *measure.Database, r *relay) error {
		if err := wait.For(ctx, 2*time.Second); err != nil { // what it does at its start is over
			return err
		}
		began := time.Now()
		before, err := used(r.Pid())
		if err != nil {
			return err
		}
		if err := wait.For(ctx, length); err != nil {
			return err
		}
		after, err := used(r.Pid())
		took := time.Since(began).Seconds()
		idle = Idle{CPU: (after.CPU - before.CPU) / took, WakeUps: (after.WakeUps - before.WakeUps) / took}
		return err
	})
	return idle, err
}

// used is what a process has used up to now: its CPU in hundredths of a second.
func used(pid int) (Idle, error) {
	cpu, err := machine.ProcessCPU(pid)
	wakeUps, wakeErr := machine.ProcessWakeUps(pid)
	return Idle{CPU: 100 * cpu.Seconds(), WakeUps: float64(wakeUps)}, errors.Join(err, wakeErr)
}

// turns is how often the relay and the shortest way take turns at one pace, so that what else the machine does falls on both.
const turns = 4

// latency measures from before each insert is sent to when a consumer gets its event, through the relay and by the shortest
// way.
func (s *servers) latency(ctx context.Context, b *broker, pace Pace, length time.Duration) (run LatencyRun, err error) {
	rate := float64(pace.Rate)
	if rate == 0 {
		most := unpaced(length / 2)
		if err := s.relayed(ctx, b, pace, most, len(most.inserts)); err != nil {
			return run, err
		}
		rate = share * most.rate()
	}
	relayed, carried := paced(rate, length), paced(rate, length)
	for range turns {
		n := len(relayed.inserts) / turns
		err := s.relayed(ctx, b, pace, relayed, n)
		if err == nil {
			err = s.withCarrier(ctx, b, func(d *measure.Database) error { return carried.drive(ctx, d, b, shortestStream, n) })
		}
		if err != nil {
			return run, err
		}
	}
	run = relayed.summary()
	run.Shortest = carried.summary().P99
	return run, nil
}

// relayed makes the next n inserts of the traffic, next to a relay.
func (s *servers) relayed(ctx context.Context, b *broker, pace Pace, t *traffic, n int) error {
	return s.withRelay(ctx, b, pace.AfterPublish, func(d *measure.Database, _ *relay) error { return t.drive(ctx, d, b, stream, n) })
}
