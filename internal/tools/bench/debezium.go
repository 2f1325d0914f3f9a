package main

// The relay and Debezium Server, by turns on the same work: a backlog, a steady rate, and a crash.

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv/machine"
	"outbox-relay/internal/tools/bench/measure"
)

// warmUpBacklogs is the number of backlogs that each program publishes before the measured one. The JVM compiles its code meanwhile.
const warmUpBacklogs = 4

var debeziumColumns = []string{"next to Debezium", "the relay", "Debezium, tuned", "Debezium, defaults"}

// peerRun has the figures of one program, the relay or Debezium, in one round.
type peerRun struct {
	backlog peerBacklog
	steady  peerSteadyRate
	crash   peerCrash
}

type peerBacklog struct {
	rate            float64 // events/s, from the first stored message to the last
	cpu             cpuTimes
	bytesPerMessage float64
}

type peerSteadyRate struct {
	latency LatencyRun
	took    time.Duration
	cpu     cpuTimes
	memory  int64 // resident, in bytes
}

type peerCrash struct {
	pause   time.Duration // from the start until a new event is stored
	repeats uint64
}

func (s *servers) compareWithDebezium(ctx context.Context, p plan, round int, sheet *measure.Sheet) error {
	peers := []func(use func(publisher) error) error{
		func(use func(publisher) error) error { return s.withRoutedRelay(ctx, use) },
		func(use func(publisher) error) error { return s.withDebezium(ctx, tunedDebezium, use) },
		func(use func(publisher) error) error { return s.withDebezium(ctx, debeziumTuning{}, use) },
	}
	runs := make([]peerRun, len(peers))
	for i := range measure.Turns(len(peers), round) {
		err := peers[i](func(pub publisher) (err error) {
			runs[i], err = pub.measurePeer(ctx, p)
			return err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", debeziumColumns[i+1], err)
		}
	}
	add := func(name string, figure func(peerRun) float64) { sheet.Add(name, measure.Over(runs, figure)...) }
	add("a backlog, events/s", func(r peerRun) float64 { return r.backlog.rate })
	add("the relay's rate divided by this", func(r peerRun) float64 { return runs[0].backlog.rate / r.backlog.rate })
	add("CPU us per event: the program", func(r peerRun) float64 { return measure.Each(r.backlog.cpu.program, p.backlog) })
	add("CPU us per event: Postgres", func(r peerRun) float64 { return measure.Each(r.backlog.cpu.postgres, p.backlog) })
	add("CPU us per event: NATS", func(r peerRun) float64 { return measure.Each(r.backlog.cpu.nats, p.backlog) })
	add("stored bytes per message", func(r peerRun) float64 { return r.backlog.bytesPerMessage })
	add("200/s, p50 ms", func(r peerRun) float64 { return r.steady.latency.P50 })
	add("200/s, p99 ms", func(r peerRun) float64 { return r.steady.latency.P99 })
	add("200/s, % of a core: the program", func(r peerRun) float64 { return 100 * r.steady.cpu.program.Seconds() / r.steady.took.Seconds() })
	add("200/s, % of a core: Postgres", func(r peerRun) float64 { return 100 * r.steady.cpu.postgres.Seconds() / r.steady.took.Seconds() })
	add("200/s, memory MiB", func(r peerRun) float64 { return float64(r.steady.memory) / (1 << 20) })
	add("after kill -9, s to a new event", func(r peerRun) float64 { return r.crash.pause.Seconds() })
	add("after kill -9, repeats", func(r peerRun) float64 { return float64(r.crash.repeats) })
	return nil
}

// measurePeer measures the crash before the backlogs, so that a start doesn't have to read their WAL again.
func (p publisher) measurePeer(ctx context.Context, plan plan) (run peerRun, err error) {
	if run.crash, err = p.measureCrash(ctx, plan.pace); err != nil {
		return run, err
	}
	err = p.whilePublishing(ctx, func(r *relay) error {
		for range warmUpBacklogs + 1 {
			if run.backlog, err = p.measureHeldBacklog(ctx, r, plan.backlog); err != nil {
				return err
			}
		}
		run.steady, err = p.measurePeerSteadyRate(ctx, r, plan.pace)
		return err
	})
	return run, err
}

// measureCrash writes 200 events/s for a while, and kills the publisher. It then starts it again, and measures the time until
// one more event is stored.
func (p publisher) measureCrash(ctx context.Context, length time.Duration) (crash peerCrash, err error) {
	r, err := p.start()
	if err != nil {
		return crash, err
	}
	t := paced(200, length)
	if err = p.publishProbe(ctx, r); err == nil {
		err = t.drive(ctx, p.db, p.broker, stream, len(t.inserts))
	}
	if err != nil {
		return crash, errors.Join(err, r.stop())
	}
	_ = r.Signal(syscall.SIGKILL) // it may have ended
	<-r.Done()

	began := time.Now()
	err = p.whilePublishing(ctx, func(*relay) error {
		crash.pause = time.Since(began)
		stored, err := p.broker.last(ctx)
		if err != nil {
			return err
		}
		written, err := postgres.Value[uint64](ctx, p.db.SQL, `select count(*) from events`)
		if err == nil && stored < written {
			return fmt.Errorf("the stream has %d messages for %d events", stored, written)
		}
		crash.repeats = stored - written
		return err
	})
	return crash, err
}

// measureHeldBacklog measures a backlog for a publisher that is running.
func (p publisher) measureHeldBacklog(ctx context.Context, r *relay, events int) (backlog peerBacklog, err error) {
	stored, err := p.broker.js.Stream(ctx, stream)
	if err != nil {
		return backlog, err
	}
	before := stored.CachedInfo().State
	var cpuBefore cpuTimes
	err = p.whileWalsenderIsStopped(ctx, func() error {
		if err := (measure.Backlog{Events: events, PerTransaction: base.PerTransaction}).Write(ctx, p.db); err != nil {
			return err
		}
		cpuBefore, err = p.readCPUTimes(ctx, r)
		return err
	})
	if err != nil {
		return backlog, err
	}
	err = await(ctx, "the backlog to be stored", 20*time.Millisecond, func() (bool, error) {
		last, err := p.broker.last(ctx)
		return last >= before.LastSeq+uint64(events), errors.Join(err, r.checkRunning())
	})
	if err != nil {
		return backlog, err
	}
	cpuAfter, err := p.readCPUTimes(ctx, r)
	if err != nil {
		return backlog, err
	}
	backlog.cpu = cpuAfter.minus(cpuBefore)
	first, err := stored.GetMsg(ctx, before.LastSeq+1)
	if err != nil {
		return backlog, err
	}
	after, err := stored.Info(ctx)
	if err != nil {
		return backlog, err
	}
	backlog.rate = float64(events) / after.State.LastTime.Sub(first.Time).Seconds()
	backlog.bytesPerMessage = float64(after.State.Bytes-before.Bytes) / float64(events)
	return backlog, p.broker.checkMessageCount(ctx, int(before.LastSeq)+events)
}

// whileWalsenderIsStopped pauses the walsender while write runs, so the publisher gets the events only afterwards.
func (p publisher) whileWalsenderIsStopped(ctx context.Context, write func() error) error {
	walsender, err := postgres.Value[int](ctx, p.db.SQL, `select active_pid from pg_replication_slots where slot_name = $1`, p.db.Slot("relay"))
	if err != nil {
		return err
	}
	if err := syscall.Kill(walsender, syscall.SIGSTOP); err != nil {
		return err
	}
	return errors.Join(write(), syscall.Kill(walsender, syscall.SIGCONT))
}

func (p publisher) measurePeerSteadyRate(ctx context.Context, r *relay, length time.Duration) (steady peerSteadyRate, err error) {
	// Warm up first, so that work left over from the backlogs isn't measured.
	warmUp := paced(200, length/2)
	if err := warmUp.drive(ctx, p.db, p.broker, stream, len(warmUp.inserts)); err != nil {
		return steady, err
	}
	before, err := p.readCPUTimes(ctx, r)
	if err != nil {
		return steady, err
	}
	began := time.Now()
	t := paced(200, length)
	if err := t.drive(ctx, p.db, p.broker, stream, len(t.inserts)); err != nil {
		return steady, err
	}
	steady.took = time.Since(began)
	steady.latency = t.summary()
	after, err := p.readCPUTimes(ctx, r)
	if err != nil {
		return steady, err
	}
	steady.cpu = after.minus(before)
	steady.memory, err = machine.Resident.Of(r.Pid())
	return steady, err
}

// cpuTimes has the CPU time of a publisher's process, of its sessions in Postgres, and of NATS.
type cpuTimes struct{ program, postgres, nats time.Duration }

func (c cpuTimes) minus(earlier cpuTimes) cpuTimes {
	return cpuTimes{program: c.program - earlier.program, postgres: c.postgres - earlier.postgres, nats: c.nats - earlier.nats}
}

func (p publisher) readCPUTimes(ctx context.Context, r *relay) (c cpuTimes, err error) {
	var errs [3]error
	c.program, errs[0] = machine.ProcessCPU(r.Pid())
	c.postgres, errs[1] = p.sumBackendCPU(ctx, `application_name <> ''`) // our writers have no name
	c.nats, errs[2] = p.broker.cpu()
	return c, errors.Join(errs[:]...)
}
