package costs

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/tools/bench/measure"
)

// variant is a way to record, and what the table is like.
type variant struct {
	name    string
	mode    outbox.Mode
	prepare string
}

var variants = []variant{
	{"mark, as migrated", outbox.Mark, ``},
	{"mark, without the index on failed_at", outbox.Mark, `drop index events_failed_at_index`},
	{"mark, fillfactor 100", outbox.Mark, `alter table events set (fillfactor = 100)`},
	{"mark, an index on status", outbox.Mark, `create index on events (status)`},
	{"delete", outbox.Delete, ``},
	{"keep", outbox.Keep, ``},
}

// recording measures every variant once a round.
func recording(ctx context.Context, args []string, out io.Writer) error {
	flags := flags("recording")
	rows := flags.Int("rows", 50_000, "rows per variant and round")
	batch := flags.Int("batch", 1000, "rows inserted, then recorded, in one statement")
	sheet := measure.Sheet{Columns: []string{"variant", "record, CPU us", "record, WAL B", "HOT %", "insert, CPU us", "insert, WAL B", "table and indexes, B"}}
	done, err := rounds(ctx, flags, args, out, nil, func(s *measure.Server, _ int) error {
		for _, v := range variants {
			err := within(ctx, s, v.prepare, func(d *measure.Database) error { return v.record(ctx, d, *rows / *batch, *batch, &sheet) })
			if err != nil {
				return fmt.Errorf("%s: %w", v.name, err)
			}
		}
		return nil
	})
	fmt.Fprintf(out, "%d rounds, %d rows each, %d per statement; median (least-greatest) per row\n\n", done, *rows, *batch)
	return errors.Join(err, sheet.Write(out))
}

// record inserts and records so many batches in turn, and adds what it cost.
func (v variant) record(ctx context.Context, d *measure.Database, batches, batch int, sheet *measure.Sheet) error {
	application, err := pgx.Connect(ctx, d.URL)
	if err != nil {
		return err
	}
	defer application.Close(context.WithoutCancel(ctx))
	relay, err := planned(ctx, d)
	if err != nil {
		return err
	}
	defer relay.Close(context.WithoutCancel(ctx))
	table := outbox.Table{Schema: "public", Name: "events", Slot: "costs", Mode: v.mode}
	store := checkpoint.NewStore(relay, table)
	if err := store.Create(ctx, record.Checkpoint{SystemID: "1", Timeline: 1, Stream: "EVENTS"}); err != nil {
		return err
	}
	if _, err := store.Claim(ctx); err != nil {
		return err
	}
	// What is changed for the first time after it is logged as a whole page: from
	// here on that is not so.
	if _, err := d.SQL.Exec(ctx, `checkpoint`); err != nil {
		return err
	}
	insert, record := meter{conn: application, sql: d.SQL}, meter{conn: relay, sql: d.SQL}
	for i := range batches {
		var ids []string
		err := insert.measure(ctx, func() (err error) {
			ids, err = insertEvents(ctx, application, batch)
			return err
		})
		if err != nil {
			return err
		}
		if err := record.measure(ctx, func() error { return recordEvents(ctx, store, table, i, ids) }); err != nil {
			return err
		}
	}
	hot, size, err := tableFigures(ctx, relay)
	rows := batches * batch
	sheet.Add(v.name, measure.Each(record.cpu, rows), record.wal/float64(rows), hot, measure.Each(insert.cpu, rows), insert.wal/float64(rows), size/float64(rows))
	return err
}

func insertEvents(ctx context.Context, conn *pgx.Conn, n int) ([]string, error) {
	rows, _ := conn.Query(ctx, `insert into events (aggregate_type, aggregate_id, event_type, payload)
		select 'order', 'order-' || i, 'created', jsonb_build_object('line', i, 'text', repeat('x', 160)) from generate_series(1, $1) i returning id`, n)
	return pgx.CollectRows(rows, pgx.RowTo[string]) // it returns the query's error
}

// recordEvents is the relay's own statement.
func recordEvents(ctx context.Context, store *checkpoint.Store, table outbox.Table, batch int, ids []string) error {
	previous := uint64(batch * len(ids))
	items := make([]tracker.Item, len(ids))
	for i, id := range ids {
		items[i] = tracker.Item{ID: []byte(id), XID: 1, Checksum: 1, Outcome: tracker.Stored, Sequence: previous + uint64(i) + 1}
	}
	position := event.Position{Commit: 1, Ordinal: previous + uint64(len(ids))}
	step := checkpoint.Advance{Position: position, Sequence: position.Ordinal, PreviousSequence: previous}
	recorded, err := store.Advance(ctx, step, checkpoint.Outcomes{Items: items})
	if err != nil {
		return err
	}
	if table.Mode != outbox.Keep && recorded.Published != len(ids) {
		return fmt.Errorf("%d of %d rows are recorded", recorded.Published, len(ids))
	}
	return nil
}

// tableFigures are the percentage of updates that were HOT, and the bytes of the table and its
// indexes.
func tableFigures(ctx context.Context, relay *pgx.Conn) (hot, size float64, err error) {
	// Figures are flushed behind a transaction.
	if err := postgres.Each(ctx, relay, `select pg_stat_force_next_flush()`, `select 1`); err != nil {
		return 0, 0, err
	}
	err = relay.QueryRow(ctx, `select coalesce(100.0 * n_tup_hot_upd / nullif(n_tup_upd, 0), 0)::float8, pg_total_relation_size(relid)::float8
		from pg_stat_user_tables where relid = 'events'::regclass`).Scan(&hot, &size)
	return hot, size, err
}
