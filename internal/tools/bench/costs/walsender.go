package costs

import (
	"context"
	"errors"
	"fmt"
	"io"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv/discard"
	"outbox-relay/internal/tools/bench/measure"
)

// reading is a way to read the backlog.
type reading struct {
	name        string
	publication string
	options     []string // of pgoutput; nil: the relay's
	since       int      // Postgres version
	filtered    bool     // only one event in four comes, about
}

// publications are made next to the relay's own, which `migrate` made.
const publications = `
	create publication all_columns for table only events with (publish = 'insert', publish_via_partition_root = true);
	create publication not_via_root for table only events (id, version, aggregate_type, aggregate_id, event_type, payload, headers, status, created_at)
		with (publish = 'insert');
	create publication everything for all tables;
	create publication all_operations for table only events (id, version, aggregate_type, aggregate_id, event_type, payload, headers, status, created_at)
		with (publish = 'insert, update, delete, truncate', publish_via_partition_root = true);
	create publication one_in_four for table only events (id, version, aggregate_type, aggregate_id, event_type, payload, headers, status, created_at)
		where ((pg_catalog.hashtext(aggregate_id) & 3) = 0) with (publish = 'insert', publish_via_partition_root = true)`

var readings = []reading{
	{name: "like the relay", publication: "outbox_relay"},
	{name: "all columns", publication: "all_columns"},
	{name: "for all tables, with no options", publication: "everything"},
	{name: "not via root", publication: "not_via_root"},
	{name: "updates too", publication: "all_operations"},
	{name: "row filter, one event in four", publication: "one_in_four", filtered: true},
	{name: "messages false", publication: "outbox_relay", options: []string{"proto_version '1'"}},
	{name: "binary", publication: "outbox_relay", options: []string{"proto_version '1'", "messages 'true'", "binary 'true'"}},
	{name: "proto_version 2", publication: "outbox_relay", options: []string{"proto_version '2'", "messages 'true'"}},
	{name: "proto_version 2, streaming", publication: "outbox_relay", options: []string{"proto_version '2'", "messages 'true'", "streaming 'on'"}},
	{name: "proto_version 4, streaming parallel", publication: "outbox_relay", since: 16,
		options: []string{"proto_version '4'", "messages 'true'", "streaming 'parallel'"}},
}

// walsender measures what the walsender costs, by publication and options: of rows that are left
// alone, and of rows that are marked as the relay marks them.
func walsender(ctx context.Context, args []string, out io.Writer) error {
	flags := flags("walsender")
	events := flags.Int("events", 100_000, "events in a backlog, 100 per transaction")
	columns := []string{"reading", "walsender, CPU us per event", "ratio to the relay", "rate, ratio to the relay", "bytes per event"}
	alone, marked := measure.Sheet{Columns: columns}, measure.Sheet{Columns: columns}
	done, err := rounds(ctx, flags, args, out, map[string]string{"max_replication_slots": "50"}, func(s *measure.Server, round int) error {
		read := func(b measure.Backlog, sheet *measure.Sheet) error {
			return piledUp(ctx, s, publications, len(readings), b, func(d *measure.Database) error {
				return readEachWay(ctx, d, s.Postgres.Version(), round, *events, sheet)
			})
		}
		return errors.Join(read(measure.Backlog{Events: *events, PerTransaction: 100}, &alone),
			read(measure.Backlog{Events: *events, PerTransaction: 100, Marked: true}, &marked))
	})
	fmt.Fprintf(out, "%d whole rounds, %d events, 100 per transaction; median (least-greatest)\n\nrows that are left alone\n\n", done, *events)
	err = errors.Join(err, alone.Write(out))
	fmt.Fprint(out, "\nrows that are marked\n\n")
	return errors.Join(err, marked.Write(out))
}

// readEachWay lets each reading have the same backlog.
func readEachWay(ctx context.Context, d *measure.Database, version, round, events int, sheet *measure.Sheet) error {
	figures := make([]discard.Figures, len(readings))
	for i := range measure.Turns(len(readings), round) {
		r := readings[i]
		if r.since > version {
			continue
		}
		inserts, err := events, error(nil)
		if r.filtered {
			inserts, err = postgres.Value[int](ctx, d.SQL, `select count(*) from events where (pg_catalog.hashtext(aggregate_id) & 3) = 0`)
		}
		if err == nil {
			figures[i], err = discard.Read(ctx, discard.Reading{
				URL: d.URL, Slot: d.Slot(i), Publication: r.publication, Options: r.options, Events: inserts,
			})
		}
		if err != nil {
			return fmt.Errorf("%s: %w", r.name, err)
		}
	}
	for i, f := range figures {
		if f.Took > 0 {
			sheet.Add(readings[i].name, append(against(f, figures[0], events), float64(f.Bytes)/float64(events))...)
		}
	}
	return nil
}
