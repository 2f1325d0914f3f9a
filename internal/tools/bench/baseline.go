package main

// The relay and the poller, by turns on the same work.

import (
	"context"
	"errors"
	"fmt"
	"time"

	"outbox-relay/internal/tools/bench/measure"
)

// situation is a backlog, and the work of another session from before it is written.
type situation struct {
	name           string
	perTransaction int
	otherSession   string
}

// holdSnapshot keeps Postgres from removing old row versions, as pg_dump or a long report does.
const holdSnapshot = `begin isolation level repeatable read; select 1`

// withBacklog calls use with a publisher that has the situation's backlog before it.
func (s *servers) withBacklog(ctx context.Context, mode string, events int, in situation, use func(publisher) error) error {
	return s.withPublisher(ctx, mode, events, 1, func(p publisher) error {
		return duringTransaction(ctx, p.db, in.otherSession, func() error {
			if err := (measure.Backlog{Events: events, PerTransaction: in.perTransaction}).Write(ctx, p.db); err != nil {
				return err
			}
			return use(p)
		})
	})
}

var backlogColumns = []string{"a backlog", "events/s", "ratio to the poller", "ratio from the process's start", "ratio to keep", "Postgres, CPU us per event", "NATS", "the process"}

// drained has the figures of one backlog.
type drained struct {
	fromFirst, fromStart    time.Duration // until the last outcome is recorded
	postgres, nats, process time.Duration // of CPU
	// The field postgres includes these two times. reading covers the row reader and the sweep.
	walsender, reading time.Duration
}

// marking returns the rest of Postgres's CPU time. For the poller, which has one connection, that includes its reads.
func (d drained) marking() time.Duration { return d.postgres - d.walsender - d.reading }

func (s *servers) compareBacklogs(ctx context.Context, p plan, round int, sheet *measure.Sheet) error {
	modes := []string{pollerMode, "mark", "keep"}
	for _, in := range []situation{{"1 per transaction", 1, ""}, {"100 per transaction", 100, ""}, {"100 per transaction, snapshot held", 100, holdSnapshot}} {
		runs := make([]drained, len(modes))
		for i := range measure.Turns(len(modes), round) {
			err := s.withBacklog(ctx, modes[i], p.backlog, in, func(pub publisher) (err error) {
				runs[i], err = pub.measureDraining(ctx, p.backlog)
				return err
			})
			if err != nil {
				return fmt.Errorf("%s, %s: %w", in.name, modes[i], err)
			}
		}
		poller := runs[0]
		keep := runs[2]
		for i, run := range runs {
			took := run.fromFirst.Seconds()
			sheet.Add(in.name+", "+modes[i], float64(p.backlog)/took, poller.fromFirst.Seconds()/took, poller.fromStart.Seconds()/run.fromStart.Seconds(),
				keep.fromFirst.Seconds()/took, measure.Each(run.postgres, p.backlog), measure.Each(run.nats, p.backlog), measure.Each(run.process, p.backlog))
		}
	}
	return nil
}

func (p publisher) measureDraining(ctx context.Context, events int) (run drained, err error) {
	natsBefore, err := p.broker.cpu()
	if err != nil {
		return run, err
	}
	began := time.Now()
	err = p.drain(ctx, events, func(r *relay) error {
		run.fromStart = time.Since(began)
		var errs [5]error
		run.walsender, errs[0] = p.sumBackendCPU(ctx, `backend_type = 'walsender'`)
		run.reading, errs[1] = p.sumBackendCPU(ctx, `application_name in ('`+rowReader+`', 'outbox-relay sweep')`)
		run.postgres, errs[2] = p.sumBackendCPU(ctx, `true`)
		run.process, errs[3] = sumCPU([]int{r.Pid()})
		run.nats, errs[4] = p.broker.cpu()
		return errors.Join(errs[:]...)
	})
	if err != nil {
		return run, err
	}
	_, first, err := p.broker.storing(ctx, stream, events)
	run.fromFirst = run.fromStart - first.Sub(began)
	run.nats -= natsBefore
	return run, err
}

var steadyColumns = []string{"a steady rate", "events/s", "p50 ms", "p99 ms", "Postgres, % of a core"}

// compareSteady measures single inserts after a backlog, whose old row versions a snapshot keeps.
func (s *servers) compareSteady(ctx context.Context, p plan, round int, sheet *measure.Sheet) error {
	modes := []string{pollerMode, "mark"}
	for _, in := range []situation{{"", 1000, ""}, {", snapshot held", 1000, holdSnapshot}} {
		for i := range measure.Turns(len(modes), round) {
			err := s.withBacklog(ctx, modes[i], p.backlog, in, func(pub publisher) error {
				return pub.drain(ctx, p.backlog, func(*relay) error { return pub.measureRates(ctx, modes[i]+in.name, p.pace/2, sheet) })
			})
			if err != nil {
				return fmt.Errorf("%s%s: %w", modes[i], in.name, err)
			}
		}
	}
	return nil
}

func (p publisher) measureRates(ctx context.Context, name string, length time.Duration, sheet *measure.Sheet) error {
	backends, err := p.backends(ctx)
	if err != nil {
		return err
	}
	for _, rate := range []int{2000, 200, 20} { // the walsender's last work for the backlog matters least at the highest rate
		before, err := sumCPU(backends)
		if err != nil {
			return err
		}
		t := paced(float64(rate), length)
		began := time.Now()
		if err := t.drive(ctx, p.db, p.broker, stream, len(t.inserts)); err != nil {
			return err
		}
		after, err := sumCPU(backends)
		if err != nil {
			return err
		}
		run := t.summary()
		sheet.Add(fmt.Sprintf("%d/s, %s", rate, name), run.Rate, run.P50, run.P99, 100*(after-before).Seconds()/time.Since(began).Seconds())
	}
	return nil
}
