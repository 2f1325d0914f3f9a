package main

import (
	"context"
	_ "embed"
	"errors"
	"time"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv/machine"
	"outbox-relay/internal/tools/bench/measure"
)

//go:embed unrolled_ulid.sql
var unrolledULID string

// comparedTables are the baselines of the built-in table. The floor has its constraints and indexes, and no trigger.
const comparedTables = `
	create table plain (id bigserial primary key, aggregate_type text, event_type text, payload jsonb,
		created_at timestamptz default now(), processed_at timestamptz);
	create table floor (like events including all);
	alter table floor alter id set default 'event_' || nextval('plain_id_seq'), alter status set default 'pending', alter created_at set default now();
	create table unrolled (like events including all) with (fillfactor = 50);
	do $$ begin
		execute replace(replace(pg_get_functiondef('on_events_create'::regproc), 'on_events_create', 'on_unrolled_create'), 'gen_random_ulid', 'unrolled_ulid');
	end $$;
	create trigger fill before insert on unrolled for each row execute function on_unrolled_create()`

// writeMethod is one way to write an event. $1 is the payload, and a FROM clause can follow the statement.
type writeMethod struct{ name, statement string }

func insertInto(table string) string {
	return `insert into ` + table + ` (aggregate_type, event_type, payload) select 'order', 'created', $1`
}

// writeMethods begins with the baseline of single events, and ends with that of bulk inserts.
var writeMethods = []writeMethod{
	{"the floor", insertInto("floor")},
	{"a plain table", insertInto("plain")},
	{"the built-in table", insertInto("events")},
	{"outbox_emit", `select outbox_emit('order', 'created', $1::text)`},
	{"the built-in table of schema 11", insertInto("unrolled")},
}

var writeColumns = []string{"the application's backend", "1 per transaction, CPU us", "ratio to the floor", "1,000 per statement, CPU us per row", "ratio to schema 11"}

// compareWrites measures the CPU that an event costs the application's backend.
func (s *servers) compareWrites(ctx context.Context, _ plan, _ int, sheet *measure.Sheet) (err error) {
	d, err := s.outboxes.NewDatabase(ctx, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.Drop(ctx)) }()
	if err := d.CreateSlot(ctx, "relay"); err != nil {
		return err
	}
	registerSlot := `select outbox_relay_emit_deferred('events', ` + quote.Literal(d.Slot("relay")) + `)`
	if err := postgres.Each(ctx, d.SQL, unrolledULID, comparedTables, registerSlot, `set synchronous_commit = off`); err != nil {
		return err
	}
	single, err := measureWrites(ctx, d, "", 150)
	if err != nil {
		return err
	}
	bulk, err := measureWrites(ctx, d, " from generate_series(1, 1000)", 1)
	if err != nil {
		return err
	}
	for i, method := range writeMethods {
		sheet.Add(method.name, single[i], single[i]/single[0], bulk[i]/1000, bulk[i]/bulk[len(bulk)-1])
	}
	return nil
}

// measureWrites returns the microseconds of CPU per statement for each method. The methods take many short turns,
// because a machine's speed changes within seconds.
func measureWrites(ctx context.Context, d *measure.Database, from string, perTurn int) ([]float64, error) {
	const turns = 15
	each := make([]float64, len(writeMethods))
	for turn := range 1 + turns {
		for i := range measure.Turns(len(writeMethods), turn) {
			cpu, err := repeatStatement(ctx, d, writeMethods[i].statement+from, perTurn)
			if err != nil {
				return nil, err
			}
			if turn > 0 { // the first turn fills caches and makes plans
				each[i] += measure.Each(cpu, turns*perTurn)
			}
		}
	}
	return each, nil
}

// repeatStatement returns the CPU time that the backend has used for n executions.
func repeatStatement(ctx context.Context, d *measure.Database, statement string, n int) (time.Duration, error) {
	backend := int(d.SQL.PgConn().PID())
	before, err := machine.ProcessCPU(backend)
	for i := 0; i < n && err == nil; i++ {
		_, err = d.SQL.Exec(ctx, statement, numberedPayload(int64(i)))
	}
	if err != nil {
		return 0, err
	}
	after, err := machine.ProcessCPU(backend)
	return after - before, err
}
