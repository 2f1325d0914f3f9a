package costs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/tools/bench/measure"
)

// restShare is that of relay's housekeeper, whose steps have 200 rows.
const restShare = 4

// load is what the writers do.
type load struct {
	writers int
	length  time.Duration
	old     int // rows that retention can remove, at most
	step    int // rows that it looks at in one statement
}

// writing is what the writers saw, and what retention did meanwhile.
type writing struct {
	commits []time.Duration // how long each insert took with its commit, sorted
	took    time.Duration
	removed int
	cpu     time.Duration // of retention's backend
}

func (w writing) rate() float64 { return float64(len(w.commits)) / w.took.Seconds() }

func (w writing) quantile(q float64) float64 { return measure.Quantile(w.commits, q) }

// retention lets writers insert with and without retention at work, in turn.
func retention(ctx context.Context, args []string, out io.Writer) error {
	var l load
	flags := flags("retention")
	flags.IntVar(&l.writers, "writers", 2, "connections that insert one event per transaction")
	flags.IntVar(&l.step, "step", 200, "rows that retention looks at in one statement")
	flags.IntVar(&l.old, "old", 400_000, "rows that can be removed while retention is at work")
	flags.DurationVar(&l.length, "for", 5*time.Second, "how long each measurement takes")
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(table, "round\twithout: inserts/s\tp50 ms\tp99 ms\twith: inserts/s\tp50 ms\tp99 ms\tremoved/s\tretention CPU\tratio of inserts\tratio of p99\t")
	var rates, slower, removed measure.Spread
	settings := map[string]string{"fsync": "on", "full_page_writes": "on", "autovacuum": "on"}
	done, err := rounds(ctx, flags, args, out, settings, func(s *measure.Server, round int) error {
		var both [2]writing // without, with
		for which := range measure.Turns(2, round) {
			err := within(ctx, s, ``, func(d *measure.Database) (err error) {
				both[which], err = l.write(ctx, d, which == 1)
				return err
			})
			if err != nil {
				return err
			}
		}
		without, with := both[0], both[1]
		rates = append(rates, with.rate()/without.rate())
		slower = append(slower, with.quantile(0.99)/without.quantile(0.99))
		removed = append(removed, float64(with.removed)/with.took.Seconds())
		fmt.Fprintf(table, "%d\t%.0f\t%.2f\t%.2f\t%.0f\t%.2f\t%.2f\t%.0f\t%.0f%%\t%.2f\t%.2f\t\n", round+1,
			without.rate(), without.quantile(0.5), without.quantile(0.99), with.rate(), with.quantile(0.5), with.quantile(0.99),
			removed[round], 100*with.cpu.Seconds()/with.took.Seconds(), rates[round], slower[round])
		return nil
	})
	if err := errors.Join(err, table.Flush()); err != nil || done == 0 {
		return err
	}
	_, err = fmt.Fprintf(out, "\nmedian (least-greatest): inserts %s, p99 %s of the values without retention; %s rows removed per second\n", rates, slower, removed)
	return err
}

// write lets the writers work for a while.
func (l load) write(ctx context.Context, d *measure.Database, retained bool) (writing, error) {
	if err := measure.WriteHistory(ctx, d.SQL, l.old); err != nil {
		return writing{}, err
	}
	var w writing
	ctx, cancel := context.WithTimeout(ctx, l.length)
	defer cancel()
	var group errgroup.Group
	each := make([][]time.Duration, l.writers)
	began := time.Now()
	for i := range l.writers {
		group.Go(func() (err error) {
			each[i], err = insertUntil(ctx, d)
			return err
		})
	}
	if retained {
		group.Go(func() error { return retainUntil(ctx, d, l.step, &w) })
	}
	err := group.Wait()
	w.took = time.Since(began)
	w.commits = slices.Sorted(slices.Values(slices.Concat(each...)))
	return w, err
}

// insertUntil inserts one event a transaction until ctx ends.
func insertUntil(ctx context.Context, d *measure.Database) (commits []time.Duration, err error) {
	conn, err := pgx.Connect(context.WithoutCancel(ctx), d.URL)
	if err != nil {
		return nil, err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	for ctx.Err() == nil {
		began := time.Now()
		_, err := conn.Exec(context.WithoutCancel(ctx), `insert into events (aggregate_type, aggregate_id, event_type, payload)
			values ('order', 'o-42', 'placed', jsonb_build_object('line', 1, 'text', repeat('x', 160)))`)
		if err != nil {
			return commits, err
		}
		commits = append(commits, time.Since(began))
	}
	return commits, nil
}

// retainUntil removes old rows at the housekeeper's pace until ctx ends.
func retainUntil(ctx context.Context, d *measure.Database, step int, w *writing) error {
	conn, err := planned(context.WithoutCancel(ctx), d)
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	before, err := backendCPU(conn)
	if err != nil {
		return err
	}
	table := outbox.Table{Schema: "public", Name: "events", Slot: "costs", Mode: outbox.Mark}
	for after := ""; ctx.Err() == nil; {
		began := time.Now()
		r, err := table.RemovePublished(context.WithoutCancel(ctx), conn, after, time.Hour, step)
		if err != nil {
			return err
		}
		if r.End {
			return errors.New("retention ran out of rows: pass more with -old")
		}
		w.removed += r.Removed
		after = r.Last
		_ = wait.For(ctx, restShare*time.Since(began))
	}
	now, err := backendCPU(conn)
	w.cpu = now - before
	return err
}
