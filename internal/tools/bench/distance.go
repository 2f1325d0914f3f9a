package main

// The relay and the poller at a distance from both servers, with fsync, TLS and three replicas.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"outbox-relay/internal/tools/bench/measure"
)

var (
	// distantModes are the poller, which is the baseline, and the values of OUTBOX_FOLLOW.
	distantModes = append([]string{pollerMode}, follows...)
	// distantRates are in events per second.
	distantRates = []int{200, 2000}
)

var distantLatencyColumns = []string{"at a distance, from commit to consumer", "events/s", "p50 ms", "ratio to the poller", "p99 ms", "ratio to the poller",
	"insert and commit, p50 ms", "ping, ms: Postgres", "NATS"}

// distantLatency has the figures of one publisher.
type distantLatency struct {
	trips   roundTrips
	traffic []*traffic // for each of distantRates
}

func (s *servers) compareDistantLatency(ctx context.Context, p plan, round int, sheet *measure.Sheet) error {
	runs := make([]distantLatency, len(distantModes))
	for i := range measure.Turns(len(distantModes), round) {
		err := s.withDistantPublisher(ctx, distantModes[i], p, func(pub distantPublisher) (err error) {
			runs[i], err = pub.measureLatency(ctx, p.pace*2/3)
			return err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", distantModes[i], err)
		}
	}
	for j, rate := range distantRates {
		poller := runs[0].traffic[j]
		for i, run := range runs {
			t := run.traffic[j]
			p50 := t.delayAfterCommit(0.5)
			p99 := t.delayAfterCommit(0.99)
			sheet.Add(fmt.Sprintf("%d/s, %s", rate, distantModes[i]), t.rate(), p50, p50/poller.delayAfterCommit(0.5), p99, p99/poller.delayAfterCommit(0.99),
				t.summary().Commit, run.trips.postgres, run.trips.nats)
		}
	}
	return nil
}

// measureLatency holds each of distantRates for the given time.
func (p distantPublisher) measureLatency(ctx context.Context, length time.Duration) (run distantLatency, err error) {
	if run.trips, err = p.checkServers(ctx); err != nil {
		return run, err
	}
	for _, rate := range distantRates {
		run.traffic = append(run.traffic, paced(float64(rate), length))
	}
	warmUp := paced(200, length/4) // backends plan their statements again for the first five runs
	events := 1
	err = p.publishFirstEvent(ctx, func(*relay) error {
		if err := p.checkSessionsUseTLS(ctx); err != nil {
			return err
		}
		for _, t := range append([]*traffic{warmUp}, run.traffic...) {
			if err := t.drive(ctx, p.db, p.broker, stream, len(t.inserts)); err != nil {
				return err
			}
			events += len(t.made())
		}
		return nil
	})
	if err != nil {
		return run, err
	}
	return run, p.broker.checkMessageCount(ctx, events)
}

var distantBacklogColumns = slices.Concat([]string{"at a distance, a backlog"}, backlogFigureColumns,
	[]string{"the proxies", "ratio to the poller from the process's start", "ping, ms: Postgres", "NATS"})

// distantBacklog has the figures of one publisher.
type distantBacklog struct {
	trips    roundTrips
	drained  drained
	proxyCPU time.Duration
}

func (s *servers) compareDistantBacklogs(ctx context.Context, p plan, round int, sheet *measure.Sheet) error {
	runs := make([]distantBacklog, len(backlogModes))
	for i := range measure.Turns(len(backlogModes), round) {
		err := s.withDistantPublisher(ctx, backlogModes[i], p, func(pub distantPublisher) (err error) {
			runs[i], err = pub.measureBacklog(ctx, measure.Backlog{Events: p.backlog, PerTransaction: base.PerTransaction})
			return err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", backlogModes[i], err)
		}
	}
	poller := runs[0].drained
	for i, run := range runs {
		figures := computeBacklogFigures(run.drained, poller, runs[len(runs)-1].drained, p.backlog)
		sheet.Add(backlogModes[i], append(figures,
			measure.Each(run.proxyCPU, p.backlog), poller.fromStart.Seconds()/run.drained.fromStart.Seconds(), run.trips.postgres, run.trips.nats)...)
	}
	return nil
}

func (p distantPublisher) measureBacklog(ctx context.Context, backlog measure.Backlog) (run distantBacklog, err error) {
	if run.trips, err = p.checkServers(ctx); err != nil {
		return run, err
	}
	if err := backlog.Write(ctx, p.db); err != nil {
		return run, err
	}
	before, err := sumCPU(p.proxyPids)
	if err != nil {
		return run, err
	}
	run.drained, err = p.measureDraining(ctx, backlog.Events)
	after, cpuErr := sumCPU(p.proxyPids)
	run.proxyCPU = after - before
	return run, errors.Join(err, cpuErr)
}
