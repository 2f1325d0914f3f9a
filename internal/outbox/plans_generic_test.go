package outbox_test

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
)

// markFew marks ten pending rows in a transaction that it undoes, and returns the pages that this reads per row.
func (p *plans) markFew() (pages int) {
	p.Helper()
	var items []tracker.Item
	for _, id := range get[[]string](p.bundle, `select array(select id::text from `+p.table.Name+` order by created_at desc, id desc limit 10)`) {
		items = append(items, stored(id))
	}
	asRelay := &plans{bundle: &bundle{T: p.T, sql: p.relay, table: p.table}}
	p.rolledBack(func() {
		before := asRelay.read()
		if marked := p.record(p.store, items...).Published; marked != len(items) {
			p.Errorf("%d of %d rows are marked", marked, len(items))
		}
		pages = asRelay.read() - before
	})
	return pages / len(items)
}

// The marks of followed rows use one plan, which still serves after the table has grown. Partitions by time need a plan for the ids.
func TestFewMarksReuseTheirPlan(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for _, l := range layouts[:3] {
		t.Run(l.name, func(t *testing.T) {
			p := planned(t, l)
			p.table.Columns.FollowsRows = true
			p.store = p.claimed()
			p.exec(`create index on ` + p.table.Name + ` (aggregate_type) where status = 'pending'; analyze ` + p.table.Name)
			for _, rows := range []int{10, 10, 4000} {
				p.fill(rows)
				if pages := p.markFew(); pages > pagesPerRow {
					t.Errorf("with %d rows, a mark reads %d pages", p.filled, pages)
				}
			}
			p.record(p.store)
			var isGeneric bool
			var mode string
			p.must(p.relay.QueryRow(t.Context(), `select bool_and(custom_plans = 0), current_setting('plan_cache_mode')
				from pg_prepared_statements where statement like 'with advanced%sent_listed%'`).Scan(&isGeneric, &mode))
			if isGeneric == p.table.ByTime || mode != "force_custom_plan" {
				t.Errorf("the plans are generic: %t; the session has %s", isGeneric, mode)
			}
		})
	}
}

// In an empty table, the planner takes an index that it must read whole.
func TestPlanOfAnEmptyTableExpires(t *testing.T) {
	t.Parallel()
	b := &bundle{T: t, url: testenv.Database(t, testenv.Postgres(t))}
	b.sql = b.connect()
	b.exec(`create table box (id int primary key, tenant int, payload text) with (autovacuum_enabled = off); create index wrong on box (tenant, id);
		set enable_seqscan = off; set enable_bitmapscan = off; set plan_cache_mode = force_generic_plan`)
	b.exec(`vacuum analyze box`)
	b.exec(`begin`)
	var expiry postgres.PlanExpiry
	for i, step := range []struct {
		second  int64
		isWrong bool
	}{{0, true}, {1, true}, {10, false}} {
		var batch pgx.Batch
		expiry.QueueDiscard(&batch, time.Unix(step.second, 0))
		batch.Queue(`select payload from box where id = $1`, 1)
		before := get[int64](b, `select pg_stat_get_xact_numscans('wrong'::regclass)`)
		b.must(b.sql.SendBatch(t.Context(), &batch).Close())
		if isWrong := get[int64](b, `select pg_stat_get_xact_numscans('wrong'::regclass)`) > before; isWrong != step.isWrong {
			t.Errorf("after %d s, the plan has the wrong index: %t", step.second, isWrong)
		}
		b.exec(`insert into box select n, n from generate_series($1::int + 1, $1 + 5000) n`, 5000*i)
	}
}
