package migrations_test

// This file tests the trigger that refuses a correction by DELETE and INSERT.

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/test/testenv"
	. "outbox-relay/migrations"
)

const deletedIsPublished = "a deleted row is published, too"

// addRow inserts an event of one aggregate and type. Its payload is the number by which dropRow finds it.
func addRow(number int) string { return addRowOf(`'order', 'o-1', 'paid'`, number) }

func addRowOf(aggregateAndType string, number int) string {
	return fmt.Sprintf(`insert into events (aggregate_type, aggregate_id, event_type, payload) values (%s, '%d');`, aggregateAndType, number)
}

func dropRow(number int) string {
	return fmt.Sprintf(`delete from events where payload = '%d';`, number)
}

var correction = addRow(1) + dropRow(1) + addRow(2)

const checkNow = `set constraints all immediate;`

// commitEach sends each statement alone, in one transaction, and returns the error of its commit.
func commitEach(t *testing.T, conn *pgx.Conn, statements string) error {
	t.Helper()
	execute(t, conn, `begin`)
	for statement := range strings.SplitSeq(statements, ";") {
		execute(t, conn, statement)
	}
	_, err := conn.Exec(t.Context(), `commit`)
	return err
}

// forBothLayouts runs a test on a new outbox, with and without partitions.
func forBothLayouts(t *testing.T, test func(*testing.T, *pgx.ConnConfig, *pgx.Conn)) {
	t.Parallel()
	for name, isPartitioned := range map[string]bool{"plain": false, "partitioned": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			target := usual
			target.Partitioned = isPartitioned
			config, conn := made(t, target)
			if isPartitioned {
				execute(t, conn, `select outbox_relay_add_partitions('events', 'day', 1)`)
			}
			test(t, config, conn)
		})
	}
}

func TestOnlyCorrectionsAreRefused(t *testing.T) {
	testenv.CI(t)
	const backdated = `insert into events (aggregate_type, aggregate_id, event_type, payload, created_at) values ('order', 'o-1', 'paid', '1', '2020-01-01');`
	const withoutAggregateID = `'order', null, 'paid'`
	refused := map[string]string{
		"delete, then insert":         correction,
		"insert, then delete":         addRow(1) + addRow(2) + dropRow(1),
		"no aggregate id":             addRowOf(withoutAggregateID, 1) + dropRow(1) + addRowOf(withoutAggregateID, 2),
		"in savepoints":               `savepoint a;` + addRow(1) + `release a; savepoint b;` + dropRow(1) + `savepoint c;` + addRow(2),
		"a second delete is undone":   correction + `savepoint a;` + dropRow(2) + `rollback to a`,
		"the middle one is kept":      addRow(1) + addRow(2) + addRow(3) + dropRow(3) + dropRow(1),
		"the newest is deleted first": addRow(1) + addRow(2) + `select pg_sleep(0.002);` + addRow(3) + `select pg_sleep(0.002);` + dropRow(3) + dropRow(1),
		"the insert sets created_at":  `savepoint a;` + backdated + dropRow(1) + addRow(2),
		"an ORM rounds created_at":    addRow(1) + `update events set created_at = date_trunc('second', created_at);` + dropRow(1) + addRow(2),
		"checked before the commit":   correction + checkNow,
		"after an earlier check":      addRow(1) + addRow(3) + dropRow(3) + checkNow + `set constraints all deferred;` + dropRow(1) + addRow(2),
		"an earlier check is undone":  correction + `savepoint a;` + checkNow + `rollback to a`,
		"with immediate constraints":  checkNow + addRow(1) + addRow(2) + dropRow(1),
		"with one snapshot":           `set transaction isolation level serializable;` + correction,
		"after a pause between both":  addRow(1) + dropRow(1) + `select pg_sleep(0.05);` + addRow(2),
		"beside an older pending row": dropRow(0) + correction,
	}
	accepted := map[string]string{
		"each row is deleted at once":      correction + dropRow(2),
		"all rows are deleted at the end":  addRow(1) + addRow(2) + addRow(3) + dropRow(1) + dropRow(2) + dropRow(3),
		"that, with immediate constraints": checkNow + addRow(1) + addRow(2) + addRow(3) + dropRow(1) + dropRow(2) + dropRow(3),
		"an earlier row is kept":           addRow(1) + addRow(2) + dropRow(2),
		"that, after another delete":       addRowOf(withoutAggregateID, 3) + addRow(1) + addRow(2) + dropRow(3) + dropRow(2),
		"another aggregate":                addRow(1) + dropRow(1) + addRowOf(`'order', 'o-2', 'paid'`, 2) + addRowOf(withoutAggregateID, 3),
		"another aggregate type":           addRow(1) + dropRow(1) + addRowOf(`'invoice', 'o-1', 'paid'`, 2),
		"another event type":               addRow(1) + dropRow(1) + addRowOf(`'order', 'o-1', 'shipped'`, 2),
		"the first insert is undone":       `savepoint a;` + addRow(1) + `rollback to a;` + addRow(2),
		"the delete is undone":             addRow(1) + `savepoint a;` + dropRow(1) + `rollback to a;` + addRow(2),
		"the second insert is undone":      addRow(1) + dropRow(1) + `savepoint a;` + addRow(2) + checkNow + `rollback to a`,
		"an older row is replaced":         dropRow(0) + addRow(1),
		"it is saved before that":          `update events set version = 1;` + dropRow(0) + addRow(1),
		"an ORM saves the id":              addRow(1) + addRow(2) + `update events set id = id`,
		"a test rolls back, as in Django":  correction + checkNow + `set constraints all deferred; rollback`,
		"a migration deletes and alters":   addRow(1) + dropRow(0) + `alter table events alter payload set statistics 10; truncate events`,
		"a test truncates after a check":   addRow(1) + dropRow(1) + checkNow + addRow(2) + `truncate events`,
	}
	forBothLayouts(t, func(t *testing.T, _ *pgx.ConnConfig, conn *pgx.Conn) {
		// Row 0 is from an earlier transaction, and an earlier millisecond.
		reset := func() { execute(t, conn, `truncate events;`+addRow(0)+`select pg_sleep(0.002)`) }
		for name, statements := range refused {
			reset()
			if err := commitEach(t, conn, statements); err == nil || !strings.Contains(err.Error(), deletedIsPublished) {
				t.Errorf("%s: got %v, want a refusal", name, err)
			}
		}
		for name, statements := range accepted {
			reset()
			if err := commitEach(t, conn, statements); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
	})
}

func TestRowsOfOtherTransactionsAreNoCorrection(t *testing.T) {
	testenv.Full(t)
	forBothLayouts(t, func(t *testing.T, config *pgx.ConnConfig, conn *pgx.Conn) {
		other := connect(t, config)
		execute(t, conn, `begin;`+addRow(1)+dropRow(1))
		execute(t, other, `begin; savepoint a;`+addRow(2)+`commit`)
		execute(t, conn, `commit`)

		// A migration deletes a row that was committed after it began.
		execute(t, conn, `begin;`+addRow(3))
		execute(t, other, addRow(4))
		execute(t, conn, dropRow(4)+addRow(5)+`alter table events add note text; commit`)

		// A later transaction's commit doesn't hide a correction.
		execute(t, conn, `begin; savepoint a;`+addRow(6))
		execute(t, other, addRow(7))
		execute(t, conn, dropRow(6)+addRow(8))
		execute(t, other, addRow(9))
		_, err := conn.Exec(t.Context(), `commit`)
		requireError(t, err, deletedIsPublished)
	})
}

func TestCorrectionIsRefusedWhateverTheRoleMayRead(t *testing.T) {
	testenv.Full(t)
	forBothLayouts(t, func(t *testing.T, config *pgx.ConnConfig, conn *pgx.Conn) {
		owner := role(t, conn, "owner")
		writer := role(t, conn, "writer")
		execute(t, conn, `grant insert, delete on events to `+writer+`; alter table events owner to `+owner)
		const dropAll = `delete from events;`
		asWriter := `set local role ` + writer + `;`
		if err := commitEach(t, conn, asWriter+addRow(1)+dropAll+addRow(2)); err != nil {
			t.Errorf("a function of the former owner must not touch the table: %v", err)
		}

		up(t, config, usual)
		for _, change := range []string{
			``,
			`alter table events enable row level security; create policy writing on events to ` + writer + ` using (true)`,
			`alter table events force row level security; create policy reading on events for select using (true)`,
		} {
			execute(t, conn, change)
			requireError(t, commitEach(t, conn, asWriter+addRow(1)+dropAll+addRow(2)), deletedIsPublished)
			if err := commitEach(t, conn, asWriter+addRow(1)+dropAll+addRow(2)+dropAll); err != nil {
				t.Errorf("after %q: %v", change, err)
			}
		}
	})
}

func TestNewOwnerAddsPartitionsBeforeMigrate(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	target := usual
	target.Partitioned = true
	_, conn := made(t, target)
	owner := role(t, conn, "owner")
	execute(t, conn, `grant create on schema public to `+owner+`; alter table events owner to `+owner+`; set role `+owner)
	if added := query[int](t, conn, `select count(*)::int from outbox_relay_add_partitions('events', 'day', 1)`); added != 2 {
		t.Errorf("%d partitions were added, want 2", added)
	}
	execute(t, conn, `reset role`)
}

// Any role can give the function to a trigger of its own table. A search there would run its casts with the owner's privileges.
func TestCorrectionGuardLeavesAnotherRolesTableAlone(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	_, conn := made(t, usual)
	execute(t, conn, `set role `+role(t, conn, "other"))
	execute(t, conn, `create temporary table own (id text default 'event_' || gen_random_ulid(), aggregate_type text, aggregate_id text, event_type text);
		create constraint trigger check_outbox_delete after delete or update on own deferrable initially deferred
			for each row execute function outbox_relay_refuse_correction()`)
	const addOwnRow = `insert into own default values;`
	if err := commitEach(t, conn, addOwnRow+`delete from own;`+addOwnRow); err != nil {
		t.Errorf("the function has searched the table: %v", err)
	}
	execute(t, conn, `drop table own; reset role`)
}

func TestCorrectionGuardSurvivesRenames(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	config, conn := made(t, usual)
	ofOrders := strings.NewReplacer("events", "orders").Replace
	execute(t, conn, `alter table events rename to orders`)
	requireError(t, commitEach(t, conn, ofOrders(correction)), deletedIsPublished)

	renamed := usual
	renamed.Table = "orders"
	up(t, config, renamed)
	execute(t, conn, `drop function outbox_relay_refuse_correction`)
	requireError(t, commitEach(t, conn, ofOrders(correction)), deletedIsPublished)

	execute(t, conn, `alter table orders rename aggregate_id to subject`)
	execute(t, conn, `insert into orders (aggregate_type, event_type, payload) values ('order', 'paid', '1'); delete from orders`)
}

func TestMigrateRepairsTheCorrectionGuard(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	config, conn := made(t, usual)
	execute(t, conn, `drop trigger check_outbox_delete on events; set search_path = pg_catalog`)
	drift, err := Drift(t.Context(), conn, usual)
	if err != nil || len(drift) != 1 || !strings.Contains(drift[0], "check_outbox_delete") {
		t.Errorf("got %q and %v, want the missing trigger", drift, err)
	}
	up(t, config, usual)
	execute(t, conn, `reset search_path`)
	requireError(t, commitEach(t, conn, correction), deletedIsPublished)

	execute(t, conn, `alter table events disable trigger check_outbox_delete`)
	up(t, config, usual)
	execute(t, conn, correction)
}

// A search for each deleted row would read 50 million index entries.
func TestCorrectionGuardTakesLinearTime(t *testing.T) {
	testenv.Full(t)
	const rows = 10000
	addRows := func(aggregateID string, number int) string {
		return fmt.Sprintf(`insert into events (aggregate_type, aggregate_id, event_type, payload)
			select 'order', %s, 'paid', '%d' from generate_series(1, %d) as n;`, aggregateID, number, rows)
	}
	const dropEach = `do $$ declare found text; begin
		for found in select id from events where payload = '1' order by id %s loop delete from events where id = found; end loop; end $$;`
	forBothLayouts(t, func(t *testing.T, _ *pgx.ConnConfig, conn *pgx.Conn) {
		const entriesRead = `select sum(pg_stat_get_xact_tuples_returned(oid))::int from pg_class where relname like 'events%'`
		for name, statements := range map[string]string{
			"one aggregate":              addRows("1", 1) + dropRow(1),
			"the newest first":           addRows("1", 1) + fmt.Sprintf(dropEach, "desc"),
			"as many are kept":           addRows("n", 1) + dropRow(1) + addRows("-n", 2),
			"immediate, one aggregate":   checkNow + addRows("1", 1) + fmt.Sprintf(dropEach, "asc"),
			"immediate, many aggregates": checkNow + addRows("n", 1) + fmt.Sprintf(dropEach, "asc"),
		} {
			execute(t, conn, `begin; set local enable_seqscan = off`)
			before := query[int](t, conn, entriesRead)
			execute(t, conn, statements+checkNow)
			if read := query[int](t, conn, entriesRead) - before; read > 10*rows {
				t.Errorf("%s: %d rows were read", name, read)
			}
			execute(t, conn, `commit; truncate events`)
		}
	})
}
