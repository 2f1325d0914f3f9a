package main

// This file measures several builds of the relay alternately, through the delay proxies. Separate invocations vary too much to compare.

import (
	"context"
	"fmt"
	"path/filepath"

	"outbox-relay/internal/tools/bench/measure"
)

var (
	buildBacklogColumns = []string{"builds on a backlog", "events/s", "ratio", "CPU us per event: Postgres", "ratio", "read", "ratio", "mark", "ratio",
		"the relay", "ratio"}
	buildSteadyColumns = []string{"builds at 2000/s", "p50 ms", "ratio", "Postgres, % of a core", "ratio"}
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
	backlog, err := pub.measureBacklog(ctx, p.backlog)
	run := backlog.drained
	return []float64{float64(p.backlog) / run.fromFirst.Seconds(), measure.Each(run.postgres, p.backlog), measure.Each(run.reading, p.backlog),
		measure.Each(run.marking(), p.backlog), measure.Each(run.process, p.backlog)}, err
}

func measureBuildAtSteadyRate(ctx context.Context, pub distantPublisher, p plan) (figures []float64, err error) {
	err = pub.publishFirstEvent(ctx, func(*relay) error {
		warmUp := paced(200, p.pace/6)
		if err := warmUp.drive(ctx, pub.db, pub.broker, stream, len(warmUp.inserts)); err != nil {
			return err
		}
		const ofRelay = `application_name like 'outbox-relay%'`
		before, err := pub.sumBackendCPU(ctx, ofRelay)
		if err != nil {
			return err
		}
		steady := paced(2000, p.pace*2/3)
		if err := steady.drive(ctx, pub.db, pub.broker, stream, len(steady.inserts)); err != nil {
			return err
		}
		after, err := pub.sumBackendCPU(ctx, ofRelay)
		figures = []float64{steady.delayAfterCommit(0.5), 100 * (after - before).Seconds() / steady.took.Seconds()}
		return err
	})
	return figures, err
}
