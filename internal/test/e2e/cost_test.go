package e2e

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
)

// scale is the size of a database.
type scale struct {
	rows       int // that are published
	partitions int // one for each day; 0: the outbox has none
	tables     int // besides the outbox
}

// scaledVariables describe the outbox of scale.createSQL.
var scaledVariables = strings.Split(statusMarker+";FOLLOW=rows;COLUMN_ID=id;COLUMN_CREATED_AT=made;COLUMN_DUE_AT=due;COLUMN_AGGREGATE_ID=about", ";")

// createSQL returns the statements for an outbox whose ids tell no time, and for the other tables. Its pages have few rows, so
// that it soon has more pages than any bounded check reads.
func (s scale) createSQL() string {
	const options = ` with (fillfactor = 10, autovacuum_enabled = off)`
	sql := `create table box (id uuid default gen_random_uuid(), about text, payload jsonb not null default '{}', state text not null default 'new',
		made timestamptz not null default now(), due timestamptz default now(), primary key (id, made))`
	if s.partitions == 0 {
		sql += options
	} else {
		sql += ` partition by range (made)`
	}
	for day := range s.partitions {
		sql += fmt.Sprintf(`; create table box_%d partition of box for values from (current_date + 1 - %[1]d) to (current_date + 2 - %[1]d)`, day) + options
	}
	sql += `; create table users (id int primary key)`
	for i := range s.tables {
		sql += fmt.Sprintf(`; create table other_%d (id int primary key, owner int not null references users, a int check (a > 0), b int, c date)`, i)
	}
	return sql + fmt.Sprintf(`; insert into box (about, state, made)
			select n %% 1000, 'sent', now() - interval '%d days' * n / %d from generate_series(%[2]d, 1, -1) n;
		create index on box (due) where state = 'new'; analyze`, max(s.partitions-2, 1), s.rows)
}

// metered is an outbox on a Postgres with pg_stat_statements.
type metered struct{ guest }

func startMeteredPostgres(t *testing.T) *pgserver.Cluster {
	return testenv.OwnPostgres(t, map[string]string{"shared_preload_libraries": "pg_stat_statements",
		"pg_stat_statements.track_planning": "on", "max_locks_per_transaction": "512", "autovacuum": "off"})
}

func setupMetered(t *testing.T, cluster *pgserver.Cluster, create string, variables ...string) metered {
	t.Helper()
	m := metered{setupGuestOn(t, cluster, create, variables...)}
	m.exec(`create extension pg_stat_statements; set pg_stat_statements.track = 'none'`)
	return m
}

// cost is the number of buffers that some work has visited, with its most expensive statements.
type cost struct {
	buffers    int
	onceEach   int // the same if each statement had run once
	statements string
}

// measure returns the cost of the relay's statements that match a regular expression.
func (m metered) measure(pattern string, work func()) cost {
	return m.measureRole(m.role, pattern, work)
}

// measureRole is measure for any role. The test's own connection doesn't count.
func (m metered) measureRole(role, pattern string, work func()) (c cost) {
	m.Helper()
	m.exec(`select pg_stat_statements_reset()`)
	work()
	m.must(m.sql.QueryRow(m.Context(), `with matching as (
			select shared_blks_hit + shared_blks_read as buffers, * from pg_stat_statements where query ~ $1 and userid = $2::text::regrole)
		select sum(buffers), sum(buffers / greatest(calls, 1)), array_to_string(array(select format('%s buffers, %s calls, %s ms: %s', buffers, calls,
			round(total_plan_time + total_exec_time), left(regexp_replace(query, '\s+', ' ', 'g'), 200)) from matching order by buffers desc limit 3), e'\n')
		from matching`, pattern, role).Scan(&c.buffers, &c.onceEach, &c.statements))
	return c
}

// publishSingly commits n transactions, each when the last one is recorded. Each has an event in every table.
func (g guest) publishSingly(n int, tables ...string) {
	g.Helper()
	for range n {
		g.exec(`insert into ` + strings.Join(tables, ` default values; insert into `) + ` default values`)
		g.awaitRows(0, tables[len(tables)-1]+` where state = 'new'`)
	}
}

// perEvent matches the statements that read and mark the rows of events.
const perEvent = `as event_size|sent_listed`

// measureAll runs the relay and each command, and returns their costs by name. The commands run as the owner, so that
// the relay's periodic work doesn't count for them.
func (m metered) measureAll() map[string]cost {
	costs := map[string]cost{}
	var id string
	run := func(commands ...string) {
		names := strings.NewReplacer("ID", id, "SLOT", m.slot(), "ROLE", m.role)
		for _, command := range commands {
			costs[command] = m.measureRole(m.sql.Config().User, "", func() { m.expect(0, "", names.Replace(command), m.asOwner()) })
		}
	}
	run("init --yes", "migrate --grant-relay ROLE")
	costs["first start"] = m.measure("", func() { requireLeaves(m, m.streaming()) })
	m.awaitFreeSlot()
	id = m.text(`insert into box default values returning id::text`)
	run("park ID test", "retry ID", "retry --all", "adopt --dry-run")

	var r *testenv.Relay
	periodic := m.measure("", func() {
		r = m.streaming()
		m.exec(`insert into box (payload) values (to_jsonb(repeat('x', 2000000)))`) // a parked event starts a survey
		m.awaitRows(1, `(select from pg_stat_statements where query ~ 'tablesample' limit 1) s`)
		m.awaitRows(0, `pg_stat_activity where application_name = 'outbox-relay survey'`)
	})
	periodic.buffers = periodic.onceEach
	costs["start, sweep and survey"] = periodic
	m.publishSingly(1, "box")
	costs["events"] = m.measure(perEvent, func() { m.publishSingly(20, "box") })
	run("wait", "status", "doctor", "show ID", "show --aggregate-id 7", "replay --id ID --yes", "verify")
	requireLeaves(m, r)
	m.awaitFreeSlot()
	run("drop SLOT")
	return costs
}

// With -v, the test lists the most expensive statements at each size.
func TestCostFollowsTheWork(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	cluster := startMeteredPostgres(t)
	measureAt := func(s scale) (costs map[string]cost, pages int) {
		m := setupMetered(t, cluster, s.createSQL(), scaledVariables...)
		costs = m.measureAll()
		for _, name := range slices.Sorted(maps.Keys(costs)) {
			t.Logf("%+v, %s: %d buffers\n%s", s, name, costs[name].buffers, costs[name].statements)
		}
		return costs, m.count(`select sum(relpages) from pg_class where relname ~ '^box' and relkind = 'r'`)
	}
	small, smallPages := measureAt(scale{rows: 25_000, partitions: 9, tables: 50})
	longer, longerPages := measureAt(scale{rows: 250_000, partitions: 9, tables: 50})
	wider, _ := measureAt(scale{rows: 25_000, partitions: 90, tables: 500})

	readsAllRows := []string{"init --yes", "first start", "verify"}
	for name, before := range small {
		requireAtMost := func(limit int, grown string, after cost) {
			if after.buffers > limit {
				t.Errorf("%s: from %d to %d buffers with ten times the %s, want at most %d:\n%s", name, before.buffers, after.buffers, grown, limit, after.statements)
			}
		}
		linear := 12 * before.buffers
		forRows := before.buffers + (longerPages-smallPages)/4
		forRelations := linear
		switch {
		case name == "events":
			forRows = 2 * before.buffers
			forRelations = forRows
		case name == "status", name == "doctor", name == "wait":
			forRows = before.buffers + 20_000 // their search for passed rows reads up to 10,000 pages and as many rows
		case slices.Contains(readsAllRows, name):
			forRows = linear
		}
		requireAtMost(forRows, "rows", longer[name])
		requireAtMost(forRelations, "partitions and tables", wider[name])
	}
}

// ageCheckpoint opens a snapshot, and then gives the checkpoint so many versions. No relay may run meanwhile.
func (g guest) ageCheckpoint(versions int) {
	g.Helper()
	const checkpoints = "outbox_relay.outbox_relay_checkpoints"
	g.exec(`alter table ` + checkpoints + ` set (autovacuum_enabled = off)`)
	_, err := g.connect().Exec(g.Context(), `begin isolation level repeatable read; select`)
	g.must(err)
	setUnique := `update pg_index set indisunique = $1 where indrelid = '` + checkpoints + `'::regclass`
	g.exec(setUnique, false) // the check of the key would read all versions again and again
	writer := g.connect()
	g.must(postgres.Each(g.Context(), writer, `set synchronous_commit = off; set enable_seqscan = off`,
		fmt.Sprintf(`do $$ declare version tid := (select ctid from %s); begin for i in 1..%d loop
			update %[1]s set updated_at = now() where ctid = version returning ctid into version;
			if i %% 100 = 0 then commit; end if;
		end loop; end $$`, checkpoints, versions)))
	g.exec(setUnique, true)
}

func TestOldSnapshotSlowsFewMarks(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	const (
		versions = 40_000
		records  = 60
	)
	m := setupMetered(t, startMeteredPostgres(t), scale{rows: 1}.createSQL()+"; create table box2 (like box including all)",
		append([]string{"TABLE=box,box2"}, scaledVariables...)...)
	m.migrate()
	requireLeaves(t, m.streaming())
	m.ageCheckpoint(versions)
	bytes := m.count(`select pg_table_size('outbox_relay.outbox_relay_checkpoints')`)
	if bytes > 400*versions {
		t.Errorf("a version of the checkpoint takes %d bytes", bytes/versions)
	}
	m.streaming()
	m.publishSingly(1, "box", "box2")
	c := m.measure("outbox_relay_checkpoints", func() {
		m.publishSingly(records, "box", "box2")
		for range 3 { // the sweep records its batches
			m.exec(`update box set state = 'new'`)
			m.expect(0, "", "wait")
		}
	})
	// Postgres reads all versions to check the key, whenever the row moves to another page.
	if readings := c.buffers / (bytes / 8192); readings > records/4 {
		t.Errorf("%d records have read all versions %d times:\n%s", records, readings, c.statements)
	}
}
