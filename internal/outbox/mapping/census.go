package mapping

import (
	"context"
	"fmt"
	"time"

	"outbox-relay/internal/postgres"
)

// Census converts to outbox.Census, which explains its fields.
type Census struct {
	Pending, Published, Scheduled int64
	Exact                         bool
	Newest, NewestPending, Step   int64
	OldestPending, OldestSince    *time.Time
}

// FiniteCreation is the creation time of the row e, or null if Go has no such time.
func (t Table) FiniteCreation() string {
	at := t.Time("created_at")
	return "case when isfinite(" + at + ") then " + at + "::timestamptz end"
}

// CountRows counts the rows in one statement. Its parts: newest has the rows with the newest ids, and counted
// their numbers; size is how many pages the table and its partitions have; every is the step between two
// pages that are read, with a random start, or nothing where newest had all rows; older reads these pages
// by ranges of ctid, of each partition by the same numbers, and leaves out what newest has counted. since is for
// Census.OldestSince.
func (t Table) CountRows(ctx context.Context, conn postgres.Queryer, newest, maxPages int, since time.Time) (Census, error) {
	var c Census
	var older, olderPublished, olderScheduled int64
	if t.Unindexed { // finding the highest ids would read the whole table
		newest = 0
	}
	status := t.State()
	waitsSince := t.FiniteCreation()
	if t.Has("due_at") {
		status = `case when not ` + t.IsDue() + ` and ` + status + ` = 'pending' then 'scheduled' else ` + status + ` end`
		waitsSince = `case when ` + waitsSince + ` is not null then greatest(` + waitsSince + `, ` + t.DueTime() + `) end`
	}
	rows := `select ` + t.column("id") + ` as id, ` + status + ` as status, ` + waitsSince + ` as created_at from ` + t.Name + ` e`
	err := conn.QueryRow(ctx, `with newest as materialized (`+rows+`
			order by `+t.column("id")+` desc limit $2
		), counted as materialized (
			select count(*) as rows, (select id from newest order by id limit 1) as edge,
				count(*) filter (where status = 'pending') as pending,
				count(*) filter (where status = 'published') as published,
				count(*) filter (where status = 'scheduled') as scheduled,
				min(created_at) filter (where status = 'pending') as oldest,
				min(created_at) filter (where status = 'pending' and created_at >= $4::timestamptz) as since
			from newest
		), size as `+postgres.TableSize("pg_catalog.to_regclass($1)")+`, every as materialized (
			select greatest(1, ceil(pages / $3::bigint))::bigint as step, longest, random() as start from size
			where (select rows from counted) = $2
		), older as (
			select sum(sample.pending) as pending, sum(sample.published) as published, sum(sample.scheduled) as scheduled,
				min(sample.oldest) as oldest, min(sample.since) as since
			from every, counted,
				generate_series(floor(start * step)::bigint, longest - 1, step) as pages(page),
				lateral (select
						count(*) filter (where status = 'pending') as pending,
						count(*) filter (where status = 'published') as published,
						count(*) filter (where status = 'scheduled') as scheduled,
						min(created_at) filter (where status = 'pending') as oldest,
						min(created_at) filter (where status = 'pending' and created_at >= $4::timestamptz) as since
					from (`+rows+` where e.ctid >= format('(%s,0)', pages.page)::tid and e.ctid < format('(%s,0)', pages.page + 1)::tid offset 0) as page
					where (id < edge) is not false) as sample
		)
		select c.rows, c.pending, c.published, c.scheduled, coalesce((select step from every), 0),
			coalesce(o.pending, 0)::bigint, coalesce(o.published, 0)::bigint, coalesce(o.scheduled, 0)::bigint,
			least(c.oldest, o.oldest), least(c.since, o.since)
		from counted as c, older as o`, t.Name, newest, maxPages, since).
		Scan(&c.Newest, &c.NewestPending, &c.Published, &c.Scheduled, &c.Step, &older, &olderPublished, &olderScheduled, &c.OldestPending, &c.OldestSince)
	if err != nil {
		return c, fmt.Errorf("count the rows of %s: %w", t.Name, err)
	}
	c.Pending = c.NewestPending + older*c.Step
	c.Published += olderPublished * c.Step
	c.Scheduled += olderScheduled * c.Step
	c.Exact = c.Step <= 1
	return c, nil
}
