package main

// What fast-ingest batches of NATS 2.14 would gain on a stream with three replicas. We run the floor with and without them.
// Unlike the relay, it doesn't need each message's stream sequence, so its gain is an upper bound for the relay's.

import (
	"context"
	"fmt"

	"outbox-relay/internal/tools/bench/measure"
)

var fastIngestColumns = []string{"three replicas", "events/s", "ratio to the floor", "Postgres, CPU us per event", "NATS", "the process"}

func (s *servers) compareFastIngest(ctx context.Context, p plan, round int, sheet *measure.Sheet) error {
	programs := []string{floorProgram, fastIngestFloorProgram, relayProgram}
	runs := make([]drained, len(programs))
	for i := range measure.Turns(len(programs), round) {
		err := s.withContender(ctx, contender{program: programs[i]}, p.backlog, 3, func(pub publisher) (err error) {
			if err = (measure.Backlog{Events: p.backlog, PerTransaction: base.PerTransaction}).Write(ctx, pub.db); err == nil {
				runs[i], err = pub.measureDraining(ctx, p.backlog)
			}
			return err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", programs[i], err)
		}
	}
	for i, run := range runs {
		sheet.Add(programs[i], float64(p.backlog)/run.fromFirst.Seconds(), runs[0].fromFirst.Seconds()/run.fromFirst.Seconds(),
			measure.Each(run.postgres, p.backlog), measure.Each(run.nats, p.backlog), measure.Each(run.process, p.backlog))
	}
	return nil
}
