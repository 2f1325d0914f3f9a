package main

// Other builds of the relay by turns with this one, at a distance. Single runs vary too much to compare two runs of the bench.

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"outbox-relay/internal/tools/bench/measure"
)

var buildColumns = []string{"builds at a distance", "a backlog, events/s", "ratio", "Postgres, CPU us per event", "ratio", "the relay", "ratio",
	"2000/s, p50 ms", "ratio", "Postgres, % of a core", "ratio"}

// compareBuilds returns the addRound of the comparison for one value of OUTBOX_FOLLOW. Its ratios are to this checkout's relay.
func compareBuilds(follow string) func(*servers, context.Context, plan, int, *measure.Sheet) error {
	return func(s *servers, ctx context.Context, p plan, round int, sheet *measure.Sheet) error {
		if len(p.otherBuilds) == 0 {
			return nil
		}
		builds := append([]string{s.relayProgram}, p.otherBuilds...)
		defer func() { s.relayProgram = builds[0] }()
		runs := make([][]float64, len(builds))
		for i := range measure.Turns(len(builds), round) {
			s.relayProgram = builds[i]
			err := s.withDistantPublisher(ctx, follow, p, func(pub distantPublisher) (err error) {
				runs[i], err = pub.measureBuild(ctx, p.backlog, p.pace/2)
				return err
			})
			if err != nil {
				return fmt.Errorf("%s: %w", builds[i], err)
			}
		}
		for i, run := range runs {
			var figures []float64
			for j, figure := range run {
				figures = append(figures, figure, figure/runs[0][j])
			}
			sheet.Add(follow+", "+filepath.Base(builds[i]), figures...)
		}
		return nil
	}
}

// measureBuild drains a backlog, and then holds a steady rate. It returns the figures of buildColumns, without the ratios.
func (p distantPublisher) measureBuild(ctx context.Context, events int, length time.Duration) ([]float64, error) {
	backlog, err := p.measureBacklog(ctx, events)
	if err != nil {
		return nil, err
	}
	steady := paced(2000, length)
	var load float64
	err = p.drain(ctx, events, func(*relay) error {
		warmUp := paced(200, length/4)
		if err := warmUp.drive(ctx, p.db, p.broker, stream, len(warmUp.inserts)); err != nil {
			return err
		}
		const ofRelay = `application_name like 'outbox-relay%'`
		before, err := p.sumBackendCPU(ctx, ofRelay)
		if err != nil {
			return err
		}
		if err := steady.drive(ctx, p.db, p.broker, stream, len(steady.inserts)); err != nil {
			return err
		}
		after, err := p.sumBackendCPU(ctx, ofRelay)
		load = 100 * (after - before).Seconds() / steady.took.Seconds()
		return err
	})
	if err != nil {
		return nil, err
	}
	run := backlog.drained
	return []float64{float64(events) / run.fromFirst.Seconds(), measure.Each(run.postgres, events), measure.Each(run.process, events),
		steady.delayAfterCommit(0.5), load}, nil
}
