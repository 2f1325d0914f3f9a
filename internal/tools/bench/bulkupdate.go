package main

// The relay, the poller and Debezium while another table of their database, which is not published, gets a bulk update.

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv/machine"
	"outbox-relay/internal/tools/bench/measure"
)

const bulkBatch = 10_000 // rows per transaction of an update in batches

var bulkUpdateColumns = []string{"a bulk update of another table", "longest delay, ms", "ratio to the poller", "p50 ms", "spilled, MB",
	"the walsender's peak, MB", "the update, s"}

// bulkPublishers begins with the baseline. decodingMemory is logical_decoding_work_mem, or empty for the default.
var bulkPublishers = []struct{ name, mode, decodingMemory string }{
	{"poller", pollerMode, ""}, {"relay", "mark", ""}, {"relay with 1GB for decoding", "mark", "1GB"}, {"Debezium, tuned", debeziumMode, ""},
}

// bulkUpdate changes every row of the table accounts.
type bulkUpdate struct{ rows, perTransaction int }

// bulkUpdateRun has the figures of one update next to one publisher.
type bulkUpdateRun struct {
	traffic      *traffic
	took         time.Duration
	spilledBytes int64
	// walsenderBytes is the peak of that process's memory so far.
	walsenderBytes int64
}

// compareBulkUpdates takes minutes, so it measures only in the last round, like a Workload with Once.
func (s *servers) compareBulkUpdates(ctx context.Context, p plan, round int, sheet *measure.Sheet) error {
	if round < p.rounds-1 {
		return nil
	}
	rows := 30 * p.backlog
	updates := []bulkUpdate{{rows, bulkBatch}, {rows, rows}}
	runs := make([][]bulkUpdateRun, len(bulkPublishers))
	for i, c := range bulkPublishers {
		use := func(pub publisher) (err error) {
			if c.decodingMemory != "" {
				url := pub.db.URL + "&logical_decoding_work_mem=" + c.decodingMemory
				pub.start = func() (*relay, error) { return s.startRelay(pub.db, pub.broker, "OUTBOX_POSTGRES_URL="+url) }
			}
			runs[i], err = pub.measureBulkUpdates(ctx, updates)
			return err
		}
		if err := s.withPublisher(ctx, c.mode, p.backlog, 1, use, createAccountsSQL(rows)...); err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
	}
	for j, update := range updates {
		for i, c := range bulkPublishers {
			run := runs[i][j]
			longest := run.traffic.delayAfterCommit(1)
			sheet.Add(fmt.Sprintf("%d x %d rows, %s", rows/update.perTransaction, update.perTransaction, c.name),
				longest, longest/runs[0][j].traffic.delayAfterCommit(1), run.traffic.delayAfterCommit(0.5),
				float64(run.spilledBytes)/1e6, float64(run.walsenderBytes)/1e6, run.took.Seconds())
		}
	}
	return nil
}

// createAccountsSQL returns the statements for a table whose rows have about 100 bytes.
func createAccountsSQL(rows int) []string {
	return []string{
		fmt.Sprintf(`create table accounts as select i::bigint as id, 0::bigint as balance, repeat('x', 64) as name from generate_series(1, %d) i`, rows),
		`alter table accounts add primary key (id)`,
	}
}

func (p publisher) measureBulkUpdates(ctx context.Context, updates []bulkUpdate) (runs []bulkUpdateRun, err error) {
	events := 1
	err = p.whilePublishing(ctx, func(*relay) error {
		for _, update := range updates {
			run, err := p.measureBulkUpdate(ctx, update)
			if err != nil {
				return err
			}
			runs = append(runs, run)
			events += len(run.traffic.made())
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return runs, p.broker.checkMessageCount(ctx, events)
}

// measureBulkUpdate inserts 200 events per second from before the update until a second after it, and waits for all of them.
func (p publisher) measureBulkUpdate(ctx context.Context, update bulkUpdate) (run bulkUpdateRun, err error) {
	if err := postgres.Each(ctx, p.db.SQL, `vacuum (analyze) accounts`, `checkpoint`); err != nil {
		return run, err
	}
	before, err := readSpilledBytes(ctx, p.db)
	if err != nil {
		return run, err
	}
	t := paced(200, 30*time.Minute)
	group, running := errgroup.WithContext(ctx)
	group.Go(func() error { return t.drive(running, p.db, p.broker, stream, len(t.inserts)) })
	group.Go(func() (err error) {
		defer t.isStopped.Store(true)
		if err := await(running, "the first events", 10*time.Millisecond, func() (bool, error) { return t.arrived.Load() > 0, nil }); err != nil {
			return err
		}
		if run.took, err = update.execute(running, p.db); err != nil {
			return err
		}
		return wait.For(running, time.Second)
	})
	if err := group.Wait(); err != nil {
		return run, err
	}
	after, err := readSpilledBytes(ctx, p.db)
	if err != nil {
		return run, err
	}
	run.traffic = t
	run.spilledBytes = after - before
	run.walsenderBytes, err = readWalsenderPeak(ctx, p.db)
	return run, err
}

// execute runs the update's transactions without a pause, and returns their total time.
func (u bulkUpdate) execute(ctx context.Context, d *measure.Database) (time.Duration, error) {
	began := time.Now()
	for done := 0; done < u.rows; done += u.perTransaction {
		tag, err := d.SQL.Exec(ctx, fmt.Sprintf(`update accounts set balance = balance + 1 where id > %d and id <= %d`, done, done+u.perTransaction))
		if err != nil {
			return 0, err
		}
		if tag.RowsAffected() != int64(u.perTransaction) {
			return 0, fmt.Errorf("updated %d rows, not %d", tag.RowsAffected(), u.perTransaction)
		}
	}
	return time.Since(began), nil
}

// readSpilledBytes returns how much the relay's slot has spilled to disk. The poller has no slot, and gets 0.
func readSpilledBytes(ctx context.Context, d *measure.Database) (int64, error) {
	return postgres.Value[int64](ctx, d.SQL, `select coalesce(max(spill_bytes), 0) from pg_stat_replication_slots where slot_name = $1`, d.Slot("relay"))
}

// readWalsenderPeak returns the most memory that the relay's walsender has had, in bytes. The poller gets 0.
func readWalsenderPeak(ctx context.Context, d *measure.Database) (int64, error) {
	pid, err := postgres.Value[int](ctx, d.SQL, `select coalesce(max(active_pid), 0) from pg_replication_slots where slot_name = $1`, d.Slot("relay"))
	if pid == 0 {
		return 0, err
	}
	return machine.Peak.Of(pid)
}
