package costs

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/tools/bench/measure"
)

// triggerWith has the migrated trigger make ids in another way.
func triggerWith(id string) string {
	return `do $$ begin
		execute replace(pg_get_functiondef('on_events_create()'::regprocedure), '"public".gen_random_ulid();', '` + id + `;');
	end $$`
}

// ulidBySubstr is what is mostly found for plpgsql: character by character.
const ulidBySubstr = `create or replace function gen_random_ulid() returns text as $$
	declare
		digits constant text := '0123456789ABCDEFGHJKMNPQRSTVWXYZ';
		ms bigint := floor(extract(epoch from clock_timestamp()) * 1000);
		random bytea := uuid_send(gen_random_uuid());
		ulid text := '';
	begin
		for i in 1..10 loop
			ulid := substr(digits, (ms % 32)::int + 1, 1) || ulid;
			ms := ms / 32;
		end loop;
		for i in 0..15 loop
			ulid := ulid || substr(digits, get_byte(random, i) % 32 + 1, 1);
		end loop;
		return ulid;
	end;
	$$ language plpgsql volatile;`

// ulidInSQL has the time of its statement and no trouble to be ever greater.
const ulidInSQL = `create or replace function gen_random_ulid() returns text as $$
	select string_agg(substr('0123456789ABCDEFGHJKMNPQRSTVWXYZ', (case when i < 10
			then (v.ms >> (5 * (9 - i))) & 31 else get_byte(v.random, i - 10) % 32 end)::int + 1, 1), '' order by i)
	from (select floor(extract(epoch from clock_timestamp()) * 1000)::bigint as ms, uuid_send(gen_random_uuid()) as random) as v,
		generate_series(0, 25) as i
	$$ language sql volatile;`

// insertion is a way that the table could be.
type insertion struct {
	name    string
	prepare string
	since   int // Postgres version
	into    string
	values  string // in front of the event's own
}

var insertions = []insertion{
	{name: "as migrated"},
	{name: "id of gen_random_uuid()", prepare: triggerWith(`gen_random_uuid()`)},
	{name: "id of uuidv7()", prepare: triggerWith(`uuidv7()`), since: 18},
	{name: "ULID by substr in a loop", prepare: ulidBySubstr},
	{name: "ULID in SQL", prepare: ulidInSQL},
	{name: "no trigger, id of gen_random_uuid()", prepare: `drop trigger on_events_create on events`,
		into: `id, version, status, created_at, `, values: `'event_' || gen_random_uuid(), 0, 'pending', now(), `},
	{name: "no trigger, id of gen_random_ulid()", prepare: `drop trigger on_events_create on events`,
		into: `id, version, status, created_at, `, values: `'event_' || gen_random_ulid(), 0, 'pending', now(), `},
	{name: "without the unique (id, version)", prepare: `alter table events drop constraint events_id_version_unique`},
	{name: "without its checks", prepare: `alter table events drop constraint events_id_check, drop constraint events_version_check,
		drop constraint events_aggregate_type_check, drop constraint events_event_type_check, drop constraint events_status_check`},
	{name: "fillfactor 100", prepare: `alter table events set (fillfactor = 100)`},
}

// insert measures what an insert is made of.
func insert(ctx context.Context, args []string, out io.Writer) error {
	flags := flags("insert")
	rows := flags.Int("rows", 30_000, "rows inserted per variant and round, 1000 per statement")
	singles := flags.Int("singles", 3000, "rows inserted per variant and round, one per transaction")
	sheet := measure.Sheet{Columns: []string{"variant", "1000 per statement, CPU us per row", "ratio to the first line", "WAL B per row",
		"1 per transaction, CPU us", "ratio to the first line"}}
	done, err := rounds(ctx, flags, args, out, nil, func(s *measure.Server, round int) error {
		return insertRound(ctx, s, round, *rows, *singles, &sheet)
	})
	fmt.Fprintf(out, "%d rounds; median (least-greatest)\n\n", done)
	return errors.Join(err, sheet.Write(out))
}

// insertRound measures each variant once.
func insertRound(ctx context.Context, s *measure.Server, round, rows, singles int, sheet *measure.Sheet) error {
	many, single := make([]meter, len(insertions)), make([]meter, len(insertions))
	for i := range measure.Turns(len(insertions), round) {
		v := insertions[i]
		if v.since > s.Postgres.Version() {
			continue
		}
		err := within(ctx, s, v.prepare, func(d *measure.Database) (err error) {
			many[i], single[i], err = v.measure(ctx, d, rows, singles)
			return err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", v.name, err)
		}
	}
	for i, v := range insertions {
		if many[i].cpu > 0 {
			sheet.Add(v.name, measure.Each(many[i].cpu, rows), many[i].cpu.Seconds()/many[0].cpu.Seconds(), many[i].wal/float64(rows),
				measure.Each(single[i].cpu, singles), single[i].cpu.Seconds()/single[0].cpu.Seconds())
		}
	}
	return nil
}

func (v insertion) measure(ctx context.Context, d *measure.Database, rows, singles int) (many, single meter, err error) {
	application, err := pgx.Connect(ctx, d.URL)
	if err != nil {
		return many, single, err
	}
	defer application.Close(context.WithoutCancel(ctx))
	statement := `insert into events (` + v.into + `aggregate_type, aggregate_id, event_type, payload)
		select ` + v.values + `'order', 'order-' || i, 'created', jsonb_build_object('line', i, 'text', repeat('x', 160)) from generate_series(1, $1) i`
	add := func(statements, each int) func() error {
		return func() error {
			for range statements {
				if _, err := application.Exec(ctx, statement, each); err != nil {
					return err
				}
			}
			return nil
		}
	}
	// What comes first fills caches and makes plans. Behind a checkpoint, pages that
	// are changed for the first time are logged whole: hence after it.
	if _, err := d.SQL.Exec(ctx, `checkpoint`); err != nil {
		return many, single, err
	}
	if err := add(20, 10)(); err != nil {
		return many, single, err
	}
	many, single = meter{conn: application, sql: d.SQL}, meter{conn: application, sql: d.SQL}
	if err := many.measure(ctx, add(rows/1000, 1000)); err != nil {
		return many, single, err
	}
	return many, single, single.measure(ctx, add(singles, 1))
}
