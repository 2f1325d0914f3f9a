package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/tools/bench/measure"
)

// modeCase is a relay with an OUTBOX_STREAM_MODE, and its surroundings.
type modeCase struct {
	name, mode   string
	isShared     bool          // the stream has a subject for others
	hasNeighbour bool          // who publish 1,000 messages per second on it
	roundTrip    time.Duration // added between the relay and NATS
	hasOneKey    bool          // otherwise each aggregate has two events in a row
	isMapped     bool          // each aggregate has a subject of its own, which NATS maps into the stream
	divisor      int           // of the plan's backlog, so that a slow case doesn't take minutes
}

// modeGroups has cases that are compared with the first of their group.
var modeGroups = [][]modeCase{{
	{name: "own", mode: "own", divisor: 1},
	{name: "own, shared", mode: "own", isShared: true, divisor: 10},
	{name: "any", mode: "any", divisor: 1},
	{name: "any, a neighbour", mode: "any", isShared: true, hasNeighbour: true, divisor: 1},
	{name: "any, mapped", mode: "any", isMapped: true, divisor: 1},
	{name: "any, one key", mode: "any", hasOneKey: true, divisor: 10},
}, {
	{name: "2 ms: own, shared", mode: "own", isShared: true, roundTrip: 2 * time.Millisecond, divisor: 100},
	{name: "2 ms: any, a neighbour", mode: "any", isShared: true, hasNeighbour: true, roundTrip: 2 * time.Millisecond, divisor: 1},
	{name: "2 ms: any, mapped", mode: "any", isMapped: true, roundTrip: 2 * time.Millisecond, divisor: 1},
	{name: "2 ms: any, one key", mode: "any", hasOneKey: true, roundTrip: 2 * time.Millisecond, divisor: 100},
}}

const neighbourSubject = "neighbour"

// withMode is withPublisher for such a case.
func (s *servers) withMode(ctx context.Context, c modeCase, use func(publisher) error) error {
	settings := []string{"OUTBOX_STREAM_MODE=" + c.mode}
	if c.isMapped {
		config := s.path("mapping.conf")
		if err := os.WriteFile(config, []byte(`mappings { "mapped.>": "events.>" }`), 0o600); err != nil {
			return err
		}
		s.natsArgs = []string{"-c", config}
		defer func() { s.natsArgs = nil }()
		settings = append(settings, "OUTBOX_SUBJECT=mapped.{aggregate_type}.{aggregate_id}")
	}
	return s.withPublisher(ctx, "mark", 0, 1, func(p publisher) (err error) {
		p.start = func() (*relay, error) { return s.startRelay(p.db, p.broker, settings...) }
		p.recorded = `select $1::int > 0 and status = 'published' from events order by id desc limit 1`
		if c.isShared {
			if _, err := p.broker.js.UpdateStream(ctx, jetstream.StreamConfig{Name: stream, Subjects: []string{"events.>", neighbourSubject}}); err != nil {
				return err
			}
		}
		ctx, cancel := context.WithCancel(ctx)
		var others sync.WaitGroup
		defer others.Wait()
		defer cancel()
		if c.roundTrip > 0 {
			var proxy delayProxy
			if proxy, err = startDelayProxy(strings.TrimPrefix(p.broker.url(), "nats://"), c.roundTrip); err != nil {
				return err
			}
			defer func() { err = errors.Join(err, proxy.process.stop()) }()
			settings = append(settings, "OUTBOX_NATS_URL=nats://"+proxy.address)
		}
		others.Go(func() {
			for c.hasNeighbour && wait.For(ctx, 10*time.Millisecond) == nil {
				for range 10 {
					_ = p.broker.nc.Publish(neighbourSubject, nil) // a lost connection fails the measurement
				}
			}
		})
		return use(p)
	})
}

var modeBacklogColumns = []string{"a backlog, stream mode", "events/s", "ratio to own"}

func (s *servers) compareModesOnBacklogs(ctx context.Context, p plan, round int, sheet *measure.Sheet) error {
	for _, cases := range modeGroups {
		rates := make([]float64, len(cases))
		for i := range measure.Turns(len(cases), round) {
			err := s.withMode(ctx, cases[i], func(pub publisher) (err error) {
				rates[i], err = pub.measureKeyedBacklog(ctx, max(p.backlog/cases[i].divisor, 100), cases[i].hasOneKey)
				return err
			})
			if err != nil {
				return fmt.Errorf("%s: %w", cases[i].name, err)
			}
		}
		for i, rate := range rates {
			sheet.Add(cases[i].name, rate, rate/rates[0])
		}
	}
	return nil
}

// measureKeyedBacklog returns the events per second from the first stored event to the last mark. A transaction has 100 events.
func (p publisher) measureKeyedBacklog(ctx context.Context, events int, hasOneKey bool) (rate float64, err error) {
	err = postgres.Each(ctx, p.db.SQL, `set synchronous_commit = off`, fmt.Sprintf(`do $$ begin for t in 1..%d loop
		insert into events (aggregate_type, aggregate_id, event_type, payload)
			select 'order', case when %t then 0 else t * 50 + i / 2 end, 'created', to_jsonb(repeat(md5(i::text), 6)) from generate_series(0, 99) i;
		commit; end loop; end $$`, events/100, hasOneKey), `checkpoint`)
	if err != nil {
		return 0, err
	}
	err = p.drain(ctx, events, func(*relay) error {
		marked := time.Now()
		stored, err := p.broker.js.Stream(ctx, stream)
		if err != nil {
			return err
		}
		first, err := stored.GetMsg(ctx, 1, jetstream.WithGetMsgSubject("events.>"))
		if err == nil {
			rate = float64(events) / marked.Sub(first.Time).Seconds()
		}
		return err
	})
	return rate, err
}

var modeLatencyColumns = []string{"200 events/s, stream mode", "p50 ms", "ratio to own", "p99 ms"}

func (s *servers) compareModesAtSteadyRate(ctx context.Context, p plan, round int, sheet *measure.Sheet) error {
	modes := []string{"own", "any"}
	runs := make([]LatencyRun, len(modes))
	for i := range measure.Turns(len(modes), round) {
		t := paced(200, p.pace/2)
		err := s.withMode(ctx, modeCase{mode: modes[i]}, func(pub publisher) error {
			return pub.publishFirstEvent(ctx, func(*relay) error { return t.drive(ctx, pub.db, pub.broker, stream, len(t.inserts)) })
		})
		if err != nil {
			return fmt.Errorf("%s: %w", modes[i], err)
		}
		runs[i] = t.summary()
	}
	for i, run := range runs {
		sheet.Add(modes[i], run.P50, run.P50/runs[0].P50, run.P99)
	}
	return nil
}
