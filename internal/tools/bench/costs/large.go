package costs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv/discard"
	"outbox-relay/internal/tools/bench/measure"
)

// memories are what the walsender may use for a transaction before it writes it to
// disk; the first is Postgres's default.
var memories = []string{"64MB", "256MB", "1GB"}

// large measures how a large transaction is read, by logical_decoding_work_mem.
func large(ctx context.Context, args []string, out io.Writer) error {
	flags := flags("large")
	events := flags.Int("events", 1_000_000, "events of the transaction")
	sheet := measure.Sheet{Columns: []string{"logical_decoding_work_mem", "until the first event, s", "events/s then",
		"total time, ratio to the first line", "walsender, CPU us per event", "walsender, memory, MiB", "written to disk, MiB"}}
	done, err := rounds(ctx, flags, args, out, nil, func(s *measure.Server, round int) error {
		return piledUp(ctx, s, ``, len(memories), measure.Backlog{Events: *events, PerTransaction: *events}, func(d *measure.Database) error {
			return readLarge(ctx, d, round, *events, &sheet)
		})
	})
	fmt.Fprintf(out, "%d rounds, one transaction of %d events; median (least-greatest)\n\n", done, *events)
	return errors.Join(err, sheet.Write(out))
}

// readLarge lets each setting read the same transaction.
func readLarge(ctx context.Context, d *measure.Database, round, events int, sheet *measure.Sheet) error {
	figures, spilled := make([]discard.Figures, len(memories)), make([]float64, len(memories))
	for i := range measure.Turns(len(memories), round) {
		var err error
		figures[i], err = discard.Read(ctx, discard.Reading{
			URL: d.URL, Slot: d.Slot(i), Publication: measure.Publication, Events: events,
			Parameters: map[string]string{"logical_decoding_work_mem": memories[i]},
		})
		if err == nil {
			spilled[i], err = spilledBytes(ctx, d, i)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", memories[i], err)
		}
	}
	first := figures[0].Wait + figures[0].Took
	for i, f := range figures {
		sheet.Add(memories[i], f.Wait.Seconds(), float64(events)/f.Took.Seconds(), (f.Wait+f.Took).Seconds()/first.Seconds(),
			measure.Each(f.Walsender, events), float64(f.Memory)/(1<<20), spilled[i]/(1<<20))
	}
	return nil
}

// spilledBytes is how much the slot's walsender wrote to disk. It reports that when it has ended
// the transaction or itself.
func spilledBytes(ctx context.Context, d *measure.Database, reader int) (float64, error) {
	err := wait.Until(ctx, time.Millisecond, func() (bool, error) {
		return postgres.Value[bool](ctx, d.SQL, `select not active from pg_replication_slots where slot_name = $1`, d.Slot(reader))
	})
	if err != nil {
		return 0, err
	}
	return postgres.Value[float64](ctx, d.SQL, `select coalesce(spill_bytes, 0)::float8 from pg_stat_replication_slots where slot_name = $1`, d.Slot(reader))
}
