package costs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"outbox-relay/internal/test/testenv/discard"
	"outbox-relay/internal/tools/bench/measure"
)

// shardTables are four outboxes, each with a publication of its name.
const shardTables = `
	do $$ begin
		for n in 0..3 loop
			execute format('create table shard_%s (like events including all)', n);
			execute format('create trigger on_events_create before insert on shard_%s for each row execute function on_events_create()', n);
			execute format('create publication shard_%s for table only shard_%s
				(id, version, aggregate_type, aggregate_id, event_type, payload, headers, status, created_at) with (publish = ''insert'')', n, n);
		end loop;
	end $$`

// slotCase is how many slots read at once.
type slotCase struct {
	name    string
	slots   int
	sharded bool // each has its own table with a share of the events
}

var slotCases = []slotCase{
	{"1 slot", 1, false}, {"2 slots, each with all events", 2, false}, {"4 slots, each with all events", 4, false},
	{"2 tables, a slot each", 2, true}, {"4 tables, a slot each", 4, true},
}

// slots measures what each more slot costs: every walsender decodes all of WAL.
func slots(ctx context.Context, args []string, out io.Writer) error {
	flags := flags("slots")
	events := flags.Int("events", 100_000, "events in a backlog, 100 per transaction")
	sheet := measure.Sheet{Columns: []string{"read by", "all walsenders, CPU us per event of the outbox", "ratio to 1 slot", "one walsender",
		"rate until all have ended, ratio to 1 slot"}}
	settings := map[string]string{"max_replication_slots": "50", "max_wal_senders": "20"}
	done, err := rounds(ctx, flags, args, out, settings, func(s *measure.Server, round int) error {
		return readSlots(ctx, s, round, *events, &sheet)
	})
	fmt.Fprintf(out, "%d rounds, %d events in all, 100 per transaction; median (least-greatest)\n\n", done, *events)
	return errors.Join(err, sheet.Write(out))
}

// readSlots measures every case once, on backlogs of the same size.
func readSlots(ctx context.Context, s *measure.Server, round, events int, sheet *measure.Sheet) error {
	cpu, took := make([]float64, len(slotCases)), make([]float64, len(slotCases))
	for i := range measure.Turns(len(slotCases), round) {
		c := slotCases[i]
		b := measure.Backlog{Events: events, PerTransaction: 100}
		if c.sharded {
			b.Tables = []string{"shard_0", "shard_1", "shard_2", "shard_3"}[:c.slots]
		}
		err := piledUp(ctx, s, shardTables, c.slots, b, func(d *measure.Database) error {
			used, length, err := c.read(ctx, d, b)
			cpu[i], took[i] = measure.Each(used, events), length.Seconds()
			return err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
	}
	for i, c := range slotCases {
		sheet.Add(c.name, cpu[i], cpu[i]/cpu[0], cpu[i]/float64(c.slots), took[0]/took[i])
	}
	return nil
}

// read reads all slots at once, and returns what all walsenders used.
func (c slotCase) read(ctx context.Context, d *measure.Database, b measure.Backlog) (cpu, took time.Duration, err error) {
	var used atomic.Int64
	var group errgroup.Group
	began := time.Now()
	for i := range c.slots {
		reading := discard.Reading{URL: d.URL, Slot: d.Slot(i), Publication: measure.Publication, Events: b.Events}
		if c.sharded {
			reading.Publication, reading.Events = b.Tables[i], b.Events/c.slots
		}
		group.Go(func() error {
			f, err := discard.Read(ctx, reading)
			used.Add(int64(f.Walsender))
			return err
		})
	}
	err = group.Wait()
	return time.Duration(used.Load()), time.Since(began), err
}
