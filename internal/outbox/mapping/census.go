package mapping

import (
	"context"
	"fmt"
	"time"

	"outbox-relay/internal/postgres"
)

// Census is how many rows have which status. No index can answer that: one that names status would end HOT
// updates of the rows that are marked. So the rows with the newest ids are counted, among which are those
// that wait while all is well, and the others are sampled: one page of every Step pages, evenly over the
// whole table. A stretch of rows with one status, such as an outage leaves, is then measured with an error
// of about one step. What is read does not grow with the table.
type Census struct {
	Pending, Published int64      // counted and estimated rows together
	Scheduled          int64      // rows that would be pending if they were due
	Exact              bool       // the whole table was read; false: Pending, Published and Scheduled are estimates
	Newest             int64      // how many rows were counted one by one
	NewestPending      int64      // how many of these are pending
	Step               int64      // one of so many pages was read for the rows before the newest; 0: there are none
	OldestPending      *time.Time // since when the oldest pending row that was seen has waited: its created_at, or its due time if that is later
	OldestSince        *time.Time // the same, of those rows that were created since a given time
}

// Add adds the rows of another table.
func (c *Census) Add(d Census) {
	c.Pending, c.Published, c.Newest, c.NewestPending = c.Pending+d.Pending, c.Published+d.Published, c.Newest+d.Newest, c.NewestPending+d.NewestPending
	c.Scheduled, c.Exact, c.Step = c.Scheduled+d.Scheduled, c.Exact && d.Exact, max(c.Step, d.Step)
	c.OldestPending, c.OldestSince = earlier(c.OldestPending, d.OldestPending), earlier(c.OldestSince, d.OldestSince)
}

// earlier returns the earlier of two times; nil: there is none.
func earlier(a, b *time.Time) *time.Time {
	if a == nil || b != nil && b.Before(*a) {
		return b
	}
	return a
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
