package measure

import (
	"cmp"
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/postgres"
)

// Backlog is what is written to be read.
type Backlog struct {
	Events         int
	PerTransaction int
	Payload        int      // bytes of each, about; 0: 200
	Aggregates     int      // that the events are of, in turn; 0: 1000
	Tables         []string // that the transactions are in, in turn; nil: events
	Marked         bool     // each row, behind its transaction, as the relay marks it
	Emitted        bool     // the events have no rows, and Tables says nothing
	Noise          bool     // after each transaction, another table has 50 times the WAL of 100 events
}

// Write writes the backlog, behind which comes a checkpoint. A payload's text is of random
// hexadecimal digits: a long one is stored out of line, hardly compressed.
func (b Backlog) Write(ctx context.Context, d *Database) error {
	err := postgres.Each(ctx, d.SQL,
		`set synchronous_commit = off`,
		`create table if not exists unrelated (id bigint generated always as identity primary key, text text)`,
		`create or replace procedure write_backlog(tables text[], transactions int, events int, bytes int, aggregates int, marked bool, emitted bool, noise bool)
		language plpgsql as $$
		declare
			pool   text;
			target text;
			made   constant text := 'select ''order'', ''order-'' || ($1::bigint * $2 + i) % $3, ''created'',
				jsonb_build_object(''order'', $1, ''line'', i, ''text'', substr($4, 1 + ($1 + i) % 3000, greatest(0, $5 - 40)))
				from generate_series(1, $2) i';
		begin
			select string_agg(md5(random()::text), '') into pool from generate_series(1, bytes / 32 + 200);
			for t in 1..transactions loop
				target := tables[1 + t % array_length(tables, 1)];
				if emitted then
					execute 'select count(outbox_emit(type, event, payload::text, id)) from (' || made || ') as m(type, id, event, payload)'
						using t, events, aggregates, pool, bytes;
				end if;
				if not emitted then
					execute format('insert into %I (aggregate_type, aggregate_id, event_type, payload) ', target) || made
						using t, events, aggregates, pool, bytes;
				end if;
				commit;
				if marked then
					execute format('update %I set status = ''published'', published_at = now() where status = ''pending''', target);
					commit;
				end if;
				if noise then
					insert into unrelated (text) select substr(pool, 1 + i % 3000, 1900) from generate_series(1, 1450) i;
					commit;
				end if;
			end loop;
		end $$`)
	if err != nil {
		return err
	}
	tables := b.Tables
	if tables == nil {
		tables = []string{"events"}
	}
	_, err = d.SQL.Exec(ctx, `call write_backlog($1, $2, $3, $4, $5, $6, $7, $8)`, tables, b.Events/b.PerTransaction, b.PerTransaction,
		cmp.Or(b.Payload, 200), cmp.Or(b.Aggregates, 1000), b.Marked, b.Emitted, b.Noise)
	if err != nil {
		return err
	}
	_, err = d.SQL.Exec(ctx, `checkpoint`)
	return err
}

// WriteHistory inserts rows as they are a day after they were published, and has the statistics
// say so. Their ids are below those of all that come.
func WriteHistory(ctx context.Context, conn *pgx.Conn, rows int) error {
	return postgres.Each(ctx, conn,
		`set synchronous_commit = off`,
		`alter table events disable trigger on_events_create`,
		fmt.Sprintf(`insert into events (id, version, status, created_at, published_at, aggregate_type, aggregate_id, event_type, payload)
			select 'event_' || lpad(i::text, 26, '0'), 0, 'published', now() - interval '1 day', now() - interval '1 day', 'order', 'order-' || i / 100,
				'created', jsonb_build_object('order', i / 100, 'line', i %% 100, 'text', repeat(md5(i::text), 5)) from generate_series(1, %d) i`, rows),
		`alter table events enable trigger on_events_create`,
		`vacuum (analyze) events`,
		`checkpoint`,
		`reset synchronous_commit`,
	)
}
