package main

// This file measures several builds of the relay alternately, through the delay proxies. Separate invocations vary too much to compare.

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"outbox-relay/internal/tools/bench/measure"
)

var (
	buildBacklogColumns = []string{"builds on a backlog", "events/s", "ratio", "CPU us per event: Postgres", "ratio", "read", "ratio", "mark", "ratio",
		"the relay", "ratio"}
	buildSinglesColumns = slices.Concat([]string{"builds on a backlog, 1 a transaction"}, buildBacklogColumns[1:])
	buildSteadyColumns  = []string{"builds at steady rates", "ping to Postgres, ms", "ratio",
		"200/s: p50 ms", "ratio", "Postgres, % of a core", "ratio", "2000/s: p50 ms", "ratio", "Postgres, % of a core", "ratio"}
)

// buildComparison measures each build with one value of OUTBOX_FOLLOW.
type buildComparison struct {
	follow string
	// measureBuild returns one build's figures, without the ratios.
	measureBuild func(context.Context, distantPublisher, plan) ([]float64, error)
}

// addRound measures each build once, and adds each figure and its ratio to the first build's.
func (c buildComparison) addRound(s *servers, ctx context.Context, p plan, round int, sheet *measure.Sheet) error {
	if len(p.otherBuilds) == 0 {
		return nil
	}
	builds := s.listBuilds(p)
	runs := make([][]float64, len(builds))
	err := s.eachBuild(p, round, func(i int, _ string) error {
		return s.withDistantPublisher(ctx, c.follow, p, func(pub distantPublisher) (err error) {
			runs[i], err = c.measureBuild(ctx, pub, p)
			return err
		})
	})
	if err != nil {
		return err
	}
	for i, run := range runs {
		var figures []float64
		for j, figure := range run {
			figures = append(figures, figure, divideFigures(figure, runs[0][j]))
		}
		sheet.Add(c.follow+", "+nameBuild(builds, i), figures...)
	}
	return nil
}

// listBuilds returns the paths of the relays to compare, this one first.
func (s *servers) listBuilds(p plan) []string {
	return append([]string{s.relayProgram}, p.otherBuilds...)
}

// eachBuild calls run with each build as s.relayProgram. Each round begins with another one. i is the build's index in listBuilds.
func (s *servers) eachBuild(p plan, round int, run func(i int, name string) error) error {
	builds := s.listBuilds(p)
	defer func() { s.relayProgram = builds[0] }()
	for i := range measure.Turns(len(builds), round) {
		s.relayProgram = builds[i]
		if err := run(i, nameBuild(builds, i)); err != nil {
			return fmt.Errorf("%s: %w", builds[i], err)
		}
	}
	return nil
}

// divideFigures returns 1 if both figures are 0, such as the cost of reading rows with OUTBOX_FOLLOW=inserts.
func divideFigures(figure, baseline float64) float64 {
	if figure == baseline {
		return 1
	}
	return figure / baseline
}

// nameBuild numbers the builds, since their files can have the same name.
func nameBuild(paths []string, i int) string {
	return fmt.Sprintf("%d: %s", i+1, filepath.Base(paths[i]))
}

func measureBuildOnBacklog(ctx context.Context, pub distantPublisher, p plan) ([]float64, error) {
	return measureBuildDraining(ctx, pub, measure.Backlog{Events: p.backlog, PerTransaction: base.PerTransaction})
}

// measureBuildOnSingles drains a backlog with one event in each transaction.
func measureBuildOnSingles(ctx context.Context, pub distantPublisher, p plan) ([]float64, error) {
	return measureBuildDraining(ctx, pub, measure.Backlog{Events: p.backlog, PerTransaction: 1})
}

func measureBuildDraining(ctx context.Context, pub distantPublisher, backlog measure.Backlog) ([]float64, error) {
	measured, err := pub.measureBacklog(ctx, backlog)
	run := measured.drained
	events := backlog.Events
	return []float64{float64(events) / run.fromFirst.Seconds(), measure.Each(run.postgres, events), measure.Each(run.reading, events),
		measure.Each(run.marking(), events), measure.Each(run.process, events)}, err
}

func measureBuildAtSteadyRates(ctx context.Context, pub distantPublisher, p plan) ([]float64, error) {
	trips, err := pub.checkServers(ctx)
	if err != nil {
		return nil, err
	}
	figures := []float64{trips.postgres}
	err = pub.publishFirstEvent(ctx, func(*relay) error {
		warmUp := paced(200, p.pace/6)
		if err := warmUp.drive(ctx, pub.db, pub.broker, stream, len(warmUp.inserts)); err != nil {
			return err
		}
		for _, rate := range distantRates {
			steady := paced(float64(rate), p.pace*2/3)
			cpu, err := pub.measureRelayBackends(ctx, steady)
			if err != nil {
				return err
			}
			figures = append(figures, steady.delayAfterCommit(0.5), 100*cpu.Seconds()/steady.took.Seconds())
		}
		return nil
	})
	return figures, err
}

// measureRelayBackends drives the traffic, and returns the CPU time that the relay's backends have used meanwhile.
func (p distantPublisher) measureRelayBackends(ctx context.Context, t *traffic) (time.Duration, error) {
	const ofRelay = `application_name like 'outbox-relay%'`
	before, err := p.sumBackendCPU(ctx, ofRelay)
	if err != nil {
		return 0, err
	}
	if err := t.drive(ctx, p.db, p.broker, stream, len(t.inserts)); err != nil {
		return 0, err
	}
	after, err := p.sumBackendCPU(ctx, ofRelay)
	return after - before, err
}
