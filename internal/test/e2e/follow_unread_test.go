package e2e

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// insertAndDelete returns a transaction whose event is only in WAL.
func insertAndDelete(id int, payload string) string {
	return fmt.Sprintf(`insert into {} (id, payload) values (%d, '%s'); delete from {} where id = %[1]d;`, id, payload)
}

// commitAndLock commits statements, and locks the table before the relay can read their rows.
func (f followed) commitAndLock(sql string) (unlock func(string)) {
	f.Helper()
	f.expect(0, "", "wait")
	holder := f.commitBeforeLock(sql, "")
	return func(last string) { f.must(holder.Exec(f.Context(), last+`; commit`).Close()) }
}

// commitBeforeLock commits statements while another connection waits to lock the table, and returns that connection once it has run "locked".
func (f followed) commitBeforeLock(sql, locked string) *pgconn.PgConn {
	f.Helper()
	f.run(`begin; ` + sql)
	holder := f.connect().PgConn()
	locking := holder.Exec(f.Context(), `begin; lock table `+f.table+`;`+locked)
	f.awaitRows(1, fmt.Sprint("pg_locks where not granted and pid = ", holder.PID()))
	f.exec(`commit`)
	f.must(locking.Close())
	return holder
}

// awaitUnreadRecord waits until the checkpoint has unread inserts, or until it has none.
func (f followed) awaitUnreadRecord(isOpen bool) {
	f.Helper()
	f.awaitRows(1, fmt.Sprint(`outbox_relay.outbox_relay_checkpoints where (facts -> 'unread_inserts' <> '{}') = `, isOpen))
}

func TestShortLockOfOneTableIsWaitedOut(t *testing.T) {
	testenv.CI(t)
	f := setupFollowed(t, "second table")
	f.streaming()
	unlock := f.commitAndLock(insertAndDelete(1, "before") + `insert into box (id, payload) values (1, 'other table')`)
	unlock(`select pg_sleep(0.6)`) // longer than lock_timeout
	f.run(insertAndDelete(2, "after"))
	f.requirePayloads("before", "other table", "after")
	f.requireNoProblem("stream_gap")
}

func TestRowDeletedDuringALongLockIsReported(t *testing.T) {
	testenv.CI(t)
	f := setupFollowed(t, "second table")
	f.streaming()
	unlock := f.commitAndLock(insertAndDelete(1, "lost") + `insert into box (id, payload) values (1, 'other table')`)
	f.awaitRows(1, "box where sent is not null")
	unlock(strings.ReplaceAll(insertAndDelete(2, "at the lock''s end"), "{}", f.table))
	f.requirePayloads("other table", "at the lock's end")
	f.awaitUnreadRecord(false)
	f.requireProblem("stream_gap", "may be lost", `"box2"`, "1')")
	f.expect(0, "may be lost", "verify --accept-gaps --yes")
	f.requireNoProblem("stream_gap")
}

// Postgres makes a commit visible before it releases the locks. With very many locks, the relay always gets the commit in between.
func TestTransactionsOwnLockDoesNotHideItsEvent(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	cluster := testenv.OwnPostgres(t, map[string]string{"max_locks_per_transaction": "2048"})
	g := setupGuestOn(t, cluster, timedBox+`; create table box2 (like box including all)`, "FOLLOW=rows", timedMarker, "TABLE=box,box2")
	f := followed{guest: g, table: "box2"}
	f.migrate()
	f.streaming()
	unlock := f.commitAndLock(insertAndDelete(1, "lost") + `insert into box (id, payload) values (1, 'other table')`)
	f.awaitRows(1, "box where sent is not null")
	unlock(`select count(pg_advisory_xact_lock(n)) from generate_series(1, 300000) n;` +
		strings.ReplaceAll(insertAndDelete(2, "at the lock''s end"), "{}", f.table))
	f.requirePayloads("other table", "at the lock's end")
}

func TestUnreadInsertsAreReportedOnlyIfTheyAreLost(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "crash and a loss")
	testenv.OneVersion(t)
	t.Parallel()
	const deleteOne = `delete from box2 where id = 2`
	// The checkpoint lists a random part of the ids. The loss of a listed row would get a second report, with its id.
	const deleteUnlisted = `delete from box2 where id = (select id from box2, outbox_relay.outbox_relay_checkpoints
		where strpos(facts ->> 'unread_inserts', '"' || id || '"') = 0 limit 1)`
	for name, c := range map[string]struct {
		variables, migration                string
		rows, published                     int
		isKilled, isReported, usesWorkQueue bool
	}{
		"all arrive":              {rows: 3, published: 3},
		"cancelled and postponed": {rows: 3, published: 1, migration: `update box2 set sent = now() where id = 1; update box2 set due = 'infinity' where id = 2`},
		"renamed":                 {variables: "TABLE=box,box* AFTER_PUBLISH=delete", rows: 3, published: 3, migration: `alter table box2 rename to box3`},
		"dropped":                 {rows: 3, migration: `drop table box2`, isReported: true},
		"crash":                   {variables: "AFTER_PUBLISH=delete", rows: 3, published: 3, isKilled: true, usesWorkQueue: true},
		"crash and a loss":        {variables: "STREAM_MODE=any", rows: 3, published: 2, migration: deleteOne, isKilled: true, isReported: true},
		"many":                    {variables: "STREAM_MODE=any AFTER_PUBLISH=delete", rows: 9000, published: 9000},
		"many and a loss":         {variables: "AFTER_PUBLISH=delete", rows: 9000, published: 8999, migration: deleteOne, isReported: true},
		"many, crash and a loss":  {rows: 9000, published: 8999, migration: deleteUnlisted, isKilled: true, isReported: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := setupFollowed(t, "second table", strings.Fields(c.variables)...)
			if f.env["OUTBOX_STREAM_MODE"] == "any" {
				f.useAnyStream(jetstream.StreamConfig{})
			}
			if c.usesWorkQueue {
				f.createWorkQueue()
			}
			r := f.streaming()
			unlock := f.commitAndLock(fmt.Sprintf(`insert into {} (id) select generate_series(1, %d); insert into box (id) values (1)`, c.rows))
			f.awaitRows(0, "box where sent is null")
			f.awaitUnreadRecord(true)
			f.awaitRows(1, `outbox_relay.outbox_relay_checkpoints where length(facts::text) < 50000`)
			if c.isKilled {
				r.Kill()
			}
			unlock(c.migration)
			if c.isKilled {
				f.streaming()
			}
			f.awaitUnreadRecord(false)
			testenv.Eventually(t, "the messages", func() bool { return f.last() == uint64(1+c.published) })
			if c.isReported {
				f.requireProblem("stream_gap", "may be lost")
			} else {
				f.requireNoProblem("stream_gap")
			}
		})
	}
}

func TestInsertAfterAGrantIsRead(t *testing.T) {
	testenv.CI(t)
	f := setupFollowed(t, "second table")
	f.streaming()
	f.run(`revoke select on {} from ` + f.role + `;` + insertAndDelete(1, "lost"))
	f.awaitUnreadRecord(true)
	f.run(`grant select on {} to ` + f.role + `;` + insertAndDelete(2, "read"))
	f.requirePayloads("read")
	f.awaitUnreadRecord(false)
	f.requireProblem("stream_gap", "may be lost")
}

func TestLossInATableThatIsLockedAtTheStart(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for name, second := range map[string]string{
		"plain":       `create table box2 (like box including all)`,
		"partitioned": `create table box2 (like box including all) partition by range (id); create table rest partition of box2 default`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := followed{guest: setupGuest(t, timedBox+";"+second, "FOLLOW=rows", timedMarker, "TABLE=box,box2"), table: "box2"}
			f.migrate()
			requireLeaves(t, f.streaming())
			f.run(insertAndDelete(1, "lost") + `insert into box (id) values (1)`)
			unlock := f.holdOpen(`lock table box2`)
			f.streaming()
			f.awaitRows(1, "box where sent is not null")
			unlock("")
			f.awaitUnreadRecord(false)
			f.requireProblem("stream_gap", "may be lost")
		})
	}
}

// One transaction locks many tables. The test counts the statements that time out, since each holds up all tables.
func TestManyLockedTablesShareTheirWaits(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	t.Run("read together", func(t *testing.T) { testManyLockedTables(t, `''`) })
	t.Run("too large to be read together", func(t *testing.T) { testManyLockedTables(t, `repeat('x', 600000)`) })
}

func testManyLockedTables(t *testing.T, payload string) {
	t.Parallel()
	const tenants = 40
	each := func(sql string) (all string) {
		for i := range tenants {
			all += strings.ReplaceAll(sql, "{}", fmt.Sprint("box", i)) + ";"
		}
		return all
	}
	g := setupGuest(t, timedBox+";"+each(`create table {} (like box including all)`), "FOLLOW=rows", timedMarker, "TABLE=box,box*")
	g.migrate()
	var timeouts atomic.Int64
	r := g.streaming("POSTGRES_URL=" + testenv.WireProxy(t, g.url, func(link *testenv.WireLink) {
		// Don't count these periodic jobs: they delay no event, and the longer the test runs, the more often they time out.
		if slices.Contains([]string{"outbox-relay sweep", "outbox-relay housekeeper", "outbox-relay survey"}, link.Parameters["application_name"]) {
			return
		}
		link.ToClient = func(m testenv.WireMessage) []testenv.WireMessage {
			if m.Kind == 'E' && bytes.Contains(m.Body, []byte(pgerrcode.LockNotAvailable)) {
				timeouts.Add(1)
			}
			return []testenv.WireMessage{m}
		}
	}))
	g.expect(0, "", "wait")

	// Rows with id 1 are sent, but not yet marked as published. Rows with id 2 are unread.
	release := g.holdRecording()
	g.exec(each(`insert into {} (id) values (1)`))
	g.awaitMessages(r, tenants)
	var unlock func(string)
	whileFrozen(r, func() {
		g.exec(each(`insert into {} (id, payload) values (2, `+payload+`)`) + `insert into box (id) values (1)`)
		unlock = g.holdOpen(each(`lock table {}`))
		timeouts.Store(0)
	})
	release()
	g.awaitRows(1, "box where sent is not null")
	if n := timeouts.Load(); n == 0 || n >= tenants/2 {
		t.Errorf("%d locked tables have cost %d timeouts", tenants, n)
	}

	// The allowance is used up, and a table still gets one attempt.
	followed{guest: g, table: "box"}.commitBeforeLock(insertAndDelete(2, ""), `select pg_sleep(0.02); commit`)
	unlock("")
	g.awaitMessages(r, 2*tenants+2)
}
