package main

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/tools/bench/measure"
)

// restart is the state in which a killed relay leaves its outbox.
type restart struct {
	name       string
	replicas   int
	recorded   int // events whose WAL Postgres still has to read again
	unrecorded int // events that only the stream shows to be published
}

var pauseColumns = []string{"a start after kill -9", "ms until the next event is stored"}

func (s *servers) comparePauses(ctx context.Context, p plan, round int, sheet *measure.Sheet) error {
	for _, r := range []restart{
		{name: "nothing to match", replicas: 1, recorded: 100},
		{name: fmt.Sprintf("just after %d events", p.backlog), replicas: 1, recorded: p.backlog},
		{name: "10,000 messages to match", replicas: 1, recorded: 100, unrecorded: 10_000},
		{name: "10,000 messages to match, 3 replicas", replicas: 3, recorded: 100, unrecorded: 10_000},
	} {
		err := s.eachBuild(p, round, func(_ int, build string) error {
			return s.withPublisher(ctx, "mark", 0, r.replicas, func(pub publisher) error {
				if err := r.crash(ctx, pub); err != nil {
					return err
				}
				pause, err := r.resume(ctx, pub)
				if err == nil {
					sheet.Add(r.name+", "+build, 1000*pause.Seconds())
				}
				return err
			})
		})
		if err != nil {
			return fmt.Errorf("%s: %w", r.name, err)
		}
	}
	return nil
}

// crash runs a relay and kills it. A lock on the checkpoint keeps it from recording the last events.
func (r restart) crash(ctx context.Context, p publisher) error {
	if err := (measure.Backlog{Events: r.recorded, PerTransaction: 100}).Write(ctx, p.db); err != nil {
		return err
	}
	running, err := p.start()
	if err != nil {
		return err
	}
	kill := func() {
		_ = running.Signal(syscall.SIGKILL) // it may have ended
		<-running.Done()
	}
	defer kill()
	if err := running.awaitCheckpoint(ctx, p.db, fmt.Sprint("stream_sequence >= ", r.recorded)); err != nil {
		return err
	}
	return duringTransaction(ctx, p.db, `begin; select from outbox_relay_checkpoints for update`, func() error {
		if err := (measure.Backlog{Events: r.unrecorded, PerTransaction: 1}).Write(ctx, p.db); err != nil {
			return err
		}
		if err := p.awaitSequence(ctx, running, uint64(r.recorded+r.unrecorded)); err != nil {
			return err
		}
		kill()
		return postgres.Each(ctx, p.db.SQL, `select pg_terminate_backend(pid, 5000) from pg_stat_activity where application_name like 'outbox-relay%'`)
	})
}

// resume returns the time from the start of a relay until it has published a waiting event.
func (r restart) resume(ctx context.Context, p publisher) (time.Duration, error) {
	next := uint64(r.recorded + r.unrecorded + 1)
	if err := write(ctx, p.db.SQL, 0); err != nil {
		return 0, err
	}
	began := time.Now()
	running, err := p.start()
	if err != nil {
		return 0, err
	}
	err = p.awaitSequence(ctx, running, next)
	pause := time.Since(began)
	return pause, errors.Join(err, running.stop())
}

// awaitSequence waits until the stream has reached the sequence, or the relay has ended.
func (p publisher) awaitSequence(ctx context.Context, r *relay, sequence uint64) error {
	return await(ctx, fmt.Sprint("message ", sequence), 10*time.Millisecond, func() (bool, error) {
		last, err := p.broker.last(ctx)
		return last >= sequence || !r.Running(), err
	})
}
