package e2e

import (
	"context"
	"strings"
	"testing"
	"time"

	"outbox-relay/internal/test/testenv"
)

// An outbox that is partitioned by time: its backlog and what comes from several
// partitions at once goes out under the root's name, by id and in commit order,
// and its rows are recorded where they are.
func TestPartitionedOutbox(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "mark")
	t.Parallel()
	for _, mode := range []string{"mark", "delete"} {
		t.Run(mode, func(t *testing.T) {
			b := setupPartitioned(t)
			b.exec(`select outbox_relay_add_partitions('events', 'month', 1)`)
			spread := func(n int) []string {
				var ids []string
				b.must(b.sql.QueryRow(t.Context(), `with spread as (insert into events (aggregate_type, event_type, payload, created_at)
					select 'order', 'created', '{}', now() + (i % 3 - 1) * interval '40 days' from generate_series(1, $1) i returning id)
					select array_agg(id) from spread`, n).Scan(&ids))
				return ids
			}
			backlog := spread(300)
			if n := b.count(`select count(distinct tableoid) from events`); n < 2 {
				t.Fatalf("the rows are in %d partitions", n)
			}
			r := b.start(noWindow, "AFTER_PUBLISH="+mode)
			r.WaitLog("msg=streaming")
			w := b.write(2)
			w.await(500)
			r.Kill()
			r = b.streaming(noWindow, "AFTER_PUBLISH="+mode)
			w.stop()
			ids := append(backlog, spread(300)...)
			b.requireDone(mode, ids)
			testenv.Eventually(t, "every row's outcome", func() bool { return b.count(`select count(*) from events where status = 'pending'`) == 0 })
			seen := map[string]int{}
			for _, m := range b.messages() {
				seen[m.id]++
			}
			for _, id := range ids {
				if seen[id] != 1 {
					t.Fatalf("event %s is in the stream %d times", id, seen[id])
				}
			}
			requireLeaves(t, r)
		})
	}
}

// An old partition goes while events come steadily, however long it takes to read:
// the recorder, which waits for it meanwhile, does not keep it for ever.
func TestOldPartitionIsDroppedUnderLoad(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupPartitioned(t)
	b.exec(`create table old partition of events for values from ('2024-01-01') to ('2024-02-01')`)
	const lockedAndRead = "doomed := doomed || part.name;"
	b.exec(`do $$ begin execute replace(pg_get_functiondef('outbox_relay_drop_partitions'::regproc), '` + lockedAndRead + `',
		'perform pg_sleep(0.5); ` + lockedAndRead + `'); end $$`)
	if b.count(`select count(*) from pg_proc where proname = 'outbox_relay_drop_partitions' and prosrc like '%pg_sleep%'`) != 1 {
		t.Fatal("reading takes no longer")
	}
	r := b.streaming("RETENTION=10s")
	var ids []string
	testenv.Eventually(t, "the old partition gone", func() bool {
		ids = append(ids, b.insert(1)...)
		return b.count(`select count(*) from pg_class where relname = 'old'`) == 0
	})
	b.requireStatus("published", ids)
	b.requireStream(ids)
	requireLeaves(t, r)
}

// While pg_dump has the outbox locked, no partition can be dropped: the expired ones aren't read again and again for that,
// during which nothing would be recorded.
func TestPartitionExpiresWhileTheTableIsInUse(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupPartitioned(t)
	b.exec(`create table old partition of events for values from ('2024-01-01') to ('2024-02-01')`)
	tx, err := b.connect().Begin(t.Context())
	b.must(err)
	_, err = tx.Exec(t.Context(), `lock table events in access share mode`)
	b.must(err)
	r := b.streaming("RETENTION=10s")
	looked := func(since string) {
		testenv.Eventually(t, "a look who uses the table", func() bool {
			return b.count(`select count(*) from pg_stat_activity where application_name = 'outbox-relay housekeeper'
				and query like '%pg_locks%' and datname = current_database() and query_start > $1::timestamptz`, since) == 1
		})
	}
	looked("-infinity")
	scans := b.count(`select seq_scan from pg_stat_user_tables where relname = 'old'`)
	for range 2 {
		looked(b.text(`select (clock_timestamp() + interval '1 s')::text`))
	}
	if n := b.count(`select seq_scan from pg_stat_user_tables where relname = 'old'`); n > scans {
		t.Errorf("the old partition was read %d times more", n-scans)
	}
	b.must(tx.Commit(context.Background()))
	testenv.Eventually(t, "the old partition gone", func() bool { return b.count(`select count(*) from pg_class where relname = 'old'`) == 0 })
	requireLeaves(t, r)
}

// A table with pending rows that becomes a partition brings them along without an insert:
// they are reported. What is inserted into it then is published as ever, and a partition
// that was made empty is nothing to report.
func TestTableIsAttachedWithPendingRows(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupPartitioned(t)
	r := b.streaming()
	b.requireStream(b.insert(3))
	b.exec(`create table other (like events including all);
		insert into other (id, version, aggregate_type, event_type, payload, status, created_at)
			select 'other-' || i, 0, 'order', 'created', '{}', case when i > 2 then 'pending' else 'published' end, '2020-01-01' from generate_series(1, 7) i;
		alter table events attach partition other for values from ('2019-01-01') to ('2021-01-01');
		create table empty partition of events for values from ('2021-01-01') to ('2022-01-01')`)
	b.exec(`insert into events (aggregate_type, event_type, payload, created_at) select 'order', 'created', '{}', d from unnest('{2020-06-01, 2021-06-01}'::date[]) d`)
	r.WaitLog("attached partition has pending rows")
	r.WaitLog("partition=public.other rows=5")
	testenv.Eventually(t, "5 messages", func() bool { return b.last() == 5 })
	requireLeaves(t, r)

	// So are those of one that was attached while no relay ran, also below another one.
	b.exec(`create table old (like events including all) partition by range (created_at);
		create table old_2018 partition of old for values from ('2018-01-01') to ('2019-01-01');
		insert into old (id, version, aggregate_type, event_type, payload, status, created_at) values ('old-1', 0, 'order', 'created', '{}', 'pending', '2018-01-01');
		alter table events attach partition old for values from ('2017-01-01') to ('2019-01-01')`)
	r = b.streaming()
	r.WaitLog("partition=public.old_2018 rows=1")
	requireLeaves(t, r)
	requireEnd(t, b.startCommand("status"), 0, "'partition'")
}

// Whoever rewrites an old partition has it locked for as long as that takes. The relay needs nothing of it, not even to
// start.
func TestOldPartitionIsLocked(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupPartitioned(t)
	b.exec(`create table old partition of events for values from ('2024-01-01') to ('2024-02-01')`)
	r := b.streaming()
	tx, err := b.connect().Begin(t.Context())
	b.must(err)
	_, err = tx.Exec(t.Context(), `lock table only old in access exclusive mode`) // as VACUUM FULL does, CLUSTER, and SET TABLESPACE
	b.must(err)
	for range 2 {
		ids := b.insert(3)
		testenv.Eventually(t, "the events' outcomes", func() bool {
			return b.count(`select count(*) from events_default where id = any ($1) and status = 'published'`, ids) == 3
		})
		requireLeaves(t, r)
		r = b.streaming()
	}
	b.must(tx.Commit(context.Background()))
	requireLeaves(t, r)
}

// What is inserted into an unlogged partition writes no WAL. The relay stops, and publishes it once the partition is
// logged, whether that was noticed by a running relay or at a start.
func TestPartitionIsUnlogged(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupPartitioned(t)
	r := b.streaming()
	ids := b.insert(3)
	b.requireStatus("published", ids)
	for _, running := range []bool{true, false} {
		if !running {
			requireLeaves(t, r)
		}
		b.exec(`alter table events_default set unlogged`)
		ids = append(ids, b.insert(3)...)
		if !running {
			r = b.start()
		}
		requireEnd(t, r, 1, "unlogged", "SET LOGGED")
		b.exec(`alter table events_default set logged`)
		r = b.streaming()
		ids = append(ids, b.insert(3)...)
		b.requireStatus("published", ids)
	}
	b.requireStream(ids)
	requireLeaves(t, r)
}

// setupPartitioned is setupEmpty with an outbox that migrate has partitioned.
func setupPartitioned(t *testing.T) *bundle {
	t.Helper()
	b := setupEmpty(t, testenv.Postgres(t), testenv.NATSOptions{})
	if code := testenv.StartRelay(t, b.with(), "migrate", "--partitioned").Wait(time.Minute); code != 0 {
		t.Fatalf("migrate ends with %d", code)
	}
	b.grant()
	return b
}

// The time of an insert only says where to look first.
func TestRowWithAnotherTimeThanItsInsertIsMarked(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for _, follow := range []string{"inserts", "rows"} {
		g := setupGuest(t, migratedPartitionedBox, strings.Split(statusMarker+";COLUMN_ID=id;COLUMN_CREATED_AT=made;FOLLOW="+follow, ";")...)
		g.migrate()
		g.streaming()
		g.exec(`insert into box default values; update box set made = made - interval '1 year'`)
		g.awaitRows(1, "box where state = 'sent'")
		g.exec(`insert into box (made) values ('infinity'), ('1999-01-01'), (now())`)
		g.awaitRows(4, "box where state = 'sent'")
		g.requireStream([]string{"1", "2", "3", "4"})
	}
}

// The relay first looks for a row near the time that its id or its insert suggests.
func TestRowWithAnUnexpectedTimeIsSentAsCommitted(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	f := followed{guest: setupGuest(t, `create table box (id int, payload text, made timestamptz default now(), sent timestamptz, primary key (id, made))
		partition by range (made); create table box_rest partition of box default`, "FOLLOW=rows", "COLUMN_ID=id", "COLUMN_CREATED_AT=made", timedMarker)}
	f.migrate()
	f.streaming()
	f.exec(`insert into box (id, payload) values (1, 'usual'), (2, 'draft'); update box set made = '2020-01-01', payload = 'backdated' where id = 2`)
	f.requirePayloads("usual", "backdated")
}

// With rows, the sweep finds an attached partition's pending rows, and a scheduled row is rightly pending. So nothing is skipped.
func TestAttachedPartitionIsNotReportedWithRows(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	g := setupGuest(t, `create table box (id int primary key, payload text, sent timestamptz, due timestamptz) partition by range (id);
		create table low partition of box for values from (0) to (10);
		create index on box (due) where sent is null`, "COLUMN_PUBLISHED_AT=sent", "FOLLOW=rows", "COLUMN_DUE_AT=due")
	g.migrate()
	r := g.streaming()
	// The second row stays pending through several checks of the partitions.
	g.exec(`create table high (like box including all);
		insert into high values (11, 'a', null, now()), (12, 'b', null, now() + interval '16 s');
		alter table box attach partition high for values from (10) to (20)`)
	testenv.Eventually(t, "both messages", func() bool { return g.last() == 2 })
	g.expect(0, "", "wait")
	if strings.Contains(r.Logs(), "attached partition") {
		t.Error("the relay reports rows that it publishes")
	}
}
