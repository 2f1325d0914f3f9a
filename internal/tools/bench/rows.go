package main

// The relay with OUTBOX_FOLLOW=rows, on an application's table with bigint ids, a due column and an index for the sweep.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/sweep"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv/machine"
	"outbox-relay/internal/tools/bench/measure"
)

// follows are the values of OUTBOX_FOLLOW. The first is the baseline.
var follows = []string{"inserts", "rows"}

// follower is a relay, and the rows that its table has before the first start.
type follower struct {
	follow               string
	published, scheduled int
	replicas             int // of the stream; 0: one
}

func (f follower) settings() []string {
	w := base
	w.AfterPublish = "mark"
	w.OwnID = "bigint"
	w.Replicas = max(f.replicas, 1)
	if f.follow == "inserts" {
		return w.settings()
	}
	return append(w.settings(), "OUTBOX_FOLLOW=rows", "OUTBOX_COLUMN_DUE_AT=due_at")
}

// withFollower is withPublisher for a follower.
func (s *servers) withFollower(ctx context.Context, f follower, use func(publisher) error) error {
	return s.withFollowedTable(ctx, f, func(d *measure.Database, b *broker) error {
		p, err := s.newRelayPublisher(ctx, d, b, f.settings())
		if err != nil {
			return err
		}
		return use(p)
	})
}

// withFollowedTable calls use with a follower's migrated database, and a broker without a stream.
func (s *servers) withFollowedTable(ctx context.Context, f follower, use func(*measure.Database, *broker) error) (err error) {
	b, err := s.startBroker(ctx, max(f.replicas, 1), nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.close()) }()
	d, err := s.outboxes.NewScheduledDatabase(ctx, f.published, f.scheduled)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.Drop(ctx)) }()
	if err := s.migrateOwnTable(ctx, d, f.settings()); err != nil {
		return err
	}
	return use(d, b)
}

// backlogModes begins with the poller, and ends with the floor.
var backlogModes = slices.Concat([]string{pollerMode}, follows, []string{rowFloorMode})

// withBacklogMode calls use with the publisher of one of backlogModes. history is the number of published rows in its table.
func (s *servers) withBacklogMode(ctx context.Context, mode string, history, replicas int, use func(publisher) error) error {
	switch mode {
	case pollerMode:
		return s.withPublisher(ctx, mode, history, replicas, use)
	case rowFloorMode:
		return s.withRowFloor(ctx, follower{follow: "rows", published: history, replicas: replicas}, use)
	}
	return s.withFollower(ctx, follower{follow: mode, published: history, replicas: replicas}, use)
}

// backlogFigureColumns name the figures of computeBacklogFigures.
var backlogFigureColumns = []string{"events/s", "ratio to the poller", "ratio to the floor",
	"CPU us per event: walsender", "read", "mark", "NATS", "the process"}

// computeBacklogFigures compares a run with the poller's and the floor's, and says where its CPU time went.
func computeBacklogFigures(run, poller, floor drained, events int) []float64 {
	took := run.fromFirst.Seconds()
	figures := []float64{float64(events) / took, poller.fromFirst.Seconds() / took, floor.fromFirst.Seconds() / took}
	for _, cpu := range []time.Duration{run.walsender, run.reading, run.marking(), run.nats, run.process} {
		figures = append(figures, measure.Each(cpu, events))
	}
	return figures
}

var followedBacklogColumns = slices.Concat([]string{"a backlog, following"}, backlogFigureColumns)

func (s *servers) compareFollowedBacklogs(ctx context.Context, p plan, round int, sheet *measure.Sheet) error {
	runs := make([]drained, len(backlogModes))
	for i := range measure.Turns(len(backlogModes), round) {
		err := s.withBacklogMode(ctx, backlogModes[i], p.backlog, 1, func(pub publisher) (err error) {
			if err = (measure.Backlog{Events: p.backlog, PerTransaction: base.PerTransaction}).Write(ctx, pub.db); err == nil {
				runs[i], err = pub.measureDraining(ctx, p.backlog)
			}
			return err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", backlogModes[i], err)
		}
	}
	for i, run := range runs {
		sheet.Add(backlogModes[i], computeBacklogFigures(run, runs[0], runs[len(runs)-1], p.backlog)...)
	}
	return nil
}

var followedLatencyColumns = []string{"200 events/s, following", "p50 ms", "ms more than inserts", "p99 ms"}

func (s *servers) compareFollowedLatency(ctx context.Context, p plan, round int, sheet *measure.Sheet) error {
	runs := make([]LatencyRun, len(follows))
	for i := range measure.Turns(len(follows), round) {
		t := paced(200, p.pace/2)
		err := s.withFollower(ctx, follower{follow: follows[i], published: p.backlog}, func(pub publisher) error {
			return pub.publishFirstEvent(ctx, func(*relay) error { return t.drive(ctx, pub.db, pub.broker, stream, len(t.inserts)) })
		})
		if err != nil {
			return fmt.Errorf("%s: %w", follows[i], err)
		}
		runs[i] = t.summary()
	}
	for i, run := range runs {
		sheet.Add(follows[i], run.P50, run.P50-runs[0].P50, run.P99)
	}
	return nil
}

// publishFirstEvent inserts an event, starts the publisher, and calls then once that event is recorded.
func (p publisher) publishFirstEvent(ctx context.Context, then func(*relay) error) error {
	if err := write(ctx, p.db.SQL, 0); err != nil {
		return err
	}
	return p.drain(ctx, 1, then)
}

var scheduledColumns = []string{"scheduled rows", "an empty sweep, us", "ratio to none", "a start, ms", "ratio to none", "relay, MiB", "ratio to none"}

// scheduleCosts are the figures that scheduled rows must not change.
type scheduleCosts struct {
	sweep  time.Duration // the median of empty ones
	start  time.Duration // until a waiting event is recorded
	memory int64         // the relay's peak, in bytes
}

func (s *servers) compareScheduled(ctx context.Context, p plan, round int, sheet *measure.Sheet) error {
	sizes := []int{0, 10 * p.backlog}
	runs := make([]scheduleCosts, len(sizes))
	for i := range measure.Turns(len(sizes), round) {
		err := s.withFollower(ctx, follower{follow: "rows", published: p.backlog, scheduled: sizes[i]}, func(pub publisher) (err error) {
			runs[i], err = pub.measureScheduleCosts(ctx)
			return err
		})
		if err != nil {
			return fmt.Errorf("%d rows: %w", sizes[i], err)
		}
	}
	none := runs[0]
	for i, run := range runs {
		sheet.Add(fmt.Sprint(sizes[i]), measure.Each(run.sweep, 1), run.sweep.Seconds()/none.sweep.Seconds(),
			1000*run.start.Seconds(), run.start.Seconds()/none.start.Seconds(), float64(run.memory)/(1<<20), float64(run.memory)/float64(none.memory))
	}
	return nil
}

func (p publisher) measureScheduleCosts(ctx context.Context) (run scheduleCosts, err error) {
	began := time.Now()
	err = p.publishFirstEvent(ctx, func(r *relay) error {
		run.start = time.Since(began)
		// The memory is read once a sweep has found a row among the scheduled ones.
		if _, err := p.db.SQL.Exec(ctx, `update events set status = 'pending' where id = 1`); err != nil {
			return err
		}
		err := r.awaitCheckpoint(ctx, p.db, `stream_sequence >= 2`)
		if err == nil {
			run.memory, err = machine.Peak.Of(r.Pid())
		}
		return err
	})
	if err == nil {
		run.sweep, err = timeEmptySweep(ctx, p.db)
	}
	return run, err
}

// timeEmptySweep runs the relay's own query, and returns the median of its round trips.
func timeEmptySweep(ctx context.Context, d *measure.Database) (time.Duration, error) {
	config := d.SQL.Config()
	config.RuntimeParams = outbox.LookupSettings()
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return 0, err
	}
	defer func() { _ = conn.Close(ctx) }()
	table, err := followedTable(d).Inspect(ctx, conn)
	if err != nil {
		return 0, err
	}
	query, err := sweep.Inspect(ctx, conn, table)
	if err != nil {
		return 0, err
	}
	times := make([]time.Duration, 200)
	for i := range times {
		began := time.Now()
		ids, _, err := query.Find(postgres.SendAlone(ctx, conn), pollBatch)
		if err != nil {
			return 0, err
		}
		if len(ids) > 0 {
			return 0, fmt.Errorf("the sweep has found %d rows, and none is due", len(ids))
		}
		times[i] = time.Since(began)
	}
	slices.Sort(times)
	return times[len(times)/2], nil
}

// followedTable is the table that a follower's settings describe.
func followedTable(d *measure.Database) outbox.Table {
	columns := event.Columns{AsIs: true, FollowsRows: true, DueAt: "due_at", Names: map[string]string{"id": "id"},
		Statuses: event.Statuses{Pending: []string{"pending"}, Published: []string{"published"}}}
	for _, column := range ownColumns {
		columns.Names[column] = column
	}
	return outbox.Table{Schema: "public", Name: "events", OwnSchema: "outbox_relay", Publication: measure.Publication, Slot: d.Slot("relay"), Mode: outbox.Mark, Columns: columns}
}

var fallingDueColumns = []string{"rows that are due at once", "events/s", "ratio to the poller", "Postgres, CPU us per event", "the process"}

func (s *servers) compareFallingDue(ctx context.Context, p plan, round int, sheet *measure.Sheet) error {
	names := []string{pollerMode, "rows"}
	runs := make([]drained, len(names))
	for i := range measure.Turns(len(names), round) {
		drain := func(pub publisher) (err error) {
			runs[i], err = pub.measureDraining(ctx, p.backlog)
			return err
		}
		var err error
		if names[i] == pollerMode {
			err = s.withBacklog(ctx, pollerMode, p.backlog, situation{perTransaction: base.PerTransaction}, drain)
		} else {
			err = s.withDueRows(ctx, p.backlog, drain)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", names[i], err)
		}
	}
	for i, run := range runs {
		took := run.fromFirst.Seconds()
		sheet.Add(names[i], float64(p.backlog)/took, runs[0].fromFirst.Seconds()/took, measure.Each(run.postgres, p.backlog), measure.Each(run.process, p.backlog))
	}
	return nil
}

// withDueRows calls use with a relay whose rows were scheduled when they were inserted, and are all due now. Only the sweep finds them.
func (s *servers) withDueRows(ctx context.Context, rows int, use func(publisher) error) error {
	return s.withFollower(ctx, follower{follow: "rows", published: rows}, func(p publisher) error {
		if _, err := p.db.SQL.Exec(ctx, `alter table events alter due_at set default now() + interval '2 s'`); err != nil {
			return err
		}
		if err := (measure.Backlog{Events: rows, PerTransaction: base.PerTransaction}).Write(ctx, p.db); err != nil {
			return err
		}
		if err := postgres.Each(ctx, p.db.SQL, `select pg_sleep_until(max(due_at)) from events where status = 'pending'`); err != nil {
			return err
		}
		return use(p)
	})
}
