package main

// What a relay costs at the rates of most outboxes, and how long its wait command takes.

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"time"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv/pgserver/child"
	"outbox-relay/internal/tools/bench/measure"
)

var steadyCostColumns = []string{"the cost in Postgres", "ratio to pg_recvlogical's walsender", "% of a core", "commits/s", "WAL bytes/s"}

// compareSteadyCosts measures the relay's backends and the walsender of pg_recvlogical in the same seconds, on the built-in table.
func (s *servers) compareSteadyCosts(ctx context.Context, p plan, round int, sheet *measure.Sheet) error {
	for i := range measure.Turns(len(follows), round) {
		err := s.withStreaming(ctx, p.backlog, follows[i], func(pub publisher) error {
			return s.withRecvlogical(ctx, pub.db, func(walsender int) error {
				return pub.measureSteadyCosts(ctx, follows[i], walsender, 2*p.pace, sheet)
			})
		})
		if err != nil {
			return fmt.Errorf("%s: %w", follows[i], err)
		}
	}
	return nil
}

// withStreaming calls use with a running relay that marks rows, and has published one.
func (s *servers) withStreaming(ctx context.Context, history int, follow string, use func(publisher) error) (err error) {
	b, err := s.startBroker(ctx, 1, nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.close()) }()
	d, err := s.outboxes.NewDatabase(ctx, history)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.Drop(ctx)) }()
	if follow == "rows" {
		if _, err := d.SQL.Exec(ctx, `create index on events (id) where status = 'pending'`); err != nil {
			return err
		}
	}
	p, err := s.newRelayPublisher(ctx, d, b, []string{"OUTBOX_FOLLOW=" + follow})
	if err != nil {
		return err
	}
	return p.publishFirstEvent(ctx, func(*relay) error { return use(p) })
}

// withRecvlogical calls use with the process id of a walsender from which pg_recvlogical reads the relay's publication.
func (s *servers) withRecvlogical(ctx context.Context, d *measure.Database, use func(walsender int) error) error {
	program, err := s.recvlogical()
	if err := errors.Join(err, d.CreateSlot(ctx, "limit")); err != nil {
		return err
	}
	reader, err := child.Start(exec.Command(program, "--dbname", d.URL, "--slot", d.Slot("limit"), "--start", "--file", os.DevNull, "--fsync-interval", "0",
		"-o", "proto_version=1", "-o", "publication_names="+measure.Publication), syscall.SIGKILL)
	if err != nil {
		return err
	}
	defer func() {
		_ = reader.Signal(syscall.SIGKILL) // it may have ended
		<-reader.Done()
	}()
	var walsender int
	err = await(ctx, "pg_recvlogical", 10*time.Millisecond, func() (done bool, err error) {
		walsender, err = postgres.Value[int](ctx, d.SQL, `select coalesce(active_pid, 0) from pg_replication_slots where slot_name = $1`, d.Slot("limit"))
		return walsender != 0 || !reader.Running(), err
	})
	if err != nil {
		return err
	}
	return use(walsender)
}

func (p publisher) measureSteadyCosts(ctx context.Context, follow string, walsender int, length time.Duration, sheet *measure.Sheet) error {
	backends, err := p.backends(ctx)
	if err != nil {
		return err
	}
	backends = slices.DeleteFunc(backends, func(pid int) bool { return pid == walsender })
	warmUp := paced(200, length/4) // backends plan their statements anew for the first five runs
	if err := warmUp.drive(ctx, p.db, p.broker, stream, len(warmUp.inserts)); err != nil {
		return err
	}
	for _, rate := range []int{200, 20} {
		before, err := readSpending(ctx, p.db, backends, walsender)
		if err != nil {
			return err
		}
		t := paced(float64(rate), length)
		if err := t.drive(ctx, p.db, p.broker, stream, len(t.inserts)); err != nil {
			return err
		}
		after, err := readSpending(ctx, p.db, backends, walsender)
		if err != nil {
			return err
		}
		took := after.at.Sub(before.at).Seconds()
		used := (after.relay - before.relay).Seconds()
		commits := after.transactions - before.transactions - int64(len(t.inserts)+writers) // each writer rehearses once
		sheet.Add(fmt.Sprintf("%d/s, %s", rate, follow), used/(after.limit-before.limit).Seconds(), 100*used/took, float64(commits)/took, float64(after.wal-before.wal)/took)
	}
	return nil
}

// spending is what Postgres has used up to a moment.
type spending struct {
	at           time.Time
	relay, limit time.Duration // of CPU: the relay's backends, and pg_recvlogical's walsender
	transactions int64         // that have written, by anybody
	wal          int64         // bytes, by anybody
}

func readSpending(ctx context.Context, d *measure.Database, backends []int, walsender int) (s spending, err error) {
	var errs [3]error
	s.at = time.Now()
	s.relay, errs[0] = sumCPU(backends)
	s.limit, errs[1] = sumCPU([]int{walsender})
	errs[2] = d.SQL.QueryRow(ctx, `select pg_snapshot_xmax(pg_current_snapshot())::text::bigint, (pg_current_wal_insert_lsn() - '0/0')::bigint`).Scan(&s.transactions, &s.wal)
	return s, errors.Join(errs[:]...)
}

var waitColumns = []string{"wait after an insert", "ms"}

// compareWaits measures the command from its start to its end, and keeps the median of five.
func (s *servers) compareWaits(ctx context.Context, p plan, round int, sheet *measure.Sheet) error {
	for i := range measure.Turns(len(follows), round) {
		var times measure.Spread
		err := s.withStreaming(ctx, p.backlog, follows[i], func(pub publisher) error {
			for range 5 {
				took, err := s.timeWait(ctx, pub, follows[i])
				if err != nil {
					return err
				}
				times = append(times, 1000*took.Seconds())
			}
			return nil
		})
		if err != nil {
			return fmt.Errorf("%s: %w", follows[i], err)
		}
		sheet.Add(follows[i], times.Median())
	}
	return nil
}

func (s *servers) timeWait(ctx context.Context, p publisher, follow string) (time.Duration, error) {
	if err := write(ctx, p.db.SQL, 0); err != nil {
		return 0, err
	}
	cmd := exec.CommandContext(ctx, s.relayProgram, "wait")
	cmd.Env = relayEnvironment(p.db.URL, p.db, p.broker, "OUTBOX_FOLLOW="+follow)
	began := time.Now()
	if out, err := cmd.CombinedOutput(); err != nil {
		return 0, fmt.Errorf("wait: %w\n%s", err, out)
	}
	return time.Since(began), nil
}
