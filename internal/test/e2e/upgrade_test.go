package e2e

import (
	"cmp"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/migrations"
)

// The statements by which the release before 003, which knows format 1 only,
// writes and reads its checkpoint.
const (
	firstCreate = `insert into outbox_relay_checkpoints (slot, format, phase, system_identifier, timeline,
			commit_lsn, ordinal, confirmed_lsn, stream, stream_created_at, stream_sequence, unrecorded_bound, publication_state)
		select $1::text, 1, 'streaming', (select system_identifier::text from pg_control_system()), 1, confirmed_flush_lsn, 0, confirmed_flush_lsn,
			'EVENTS', $2, 0, 65536, outbox_relay_publication_state('outbox_relay', 'events') from pg_replication_slots where slot_name = $1::text`
	firstRead = `select count(*) from (select epoch, format, phase, system_identifier, timeline, commit_lsn::text, ordinal, confirmed_lsn::text,
			stream, stream_created_at, stream_sequence, coalesce(message_id, ''), unrecorded_bound, foreign_seen, coalesce(publication_state, '')
		from outbox_relay_checkpoints) c where format = 1 and phase = 'streaming' and unrecorded_bound = 0`
	firstAdvance = `with advanced as (
			update outbox_relay_checkpoints set commit_lsn = $1::pg_lsn, ordinal = 1, stream_sequence = stream_sequence + 1,
				message_id = coalesce(nullif($2::text, ''), message_id),
				confirmed_lsn = greatest(confirmed_lsn, $1::pg_lsn), updated_at = now()
			where (commit_lsn, ordinal) <= ($1::pg_lsn, 1::bigint) returning slot)
		update events set status = 'published', published_at = now() from advanced where id = $2`
)

// A relay takes up what the release before it has left, and leaves what that can
// take up again; but not in the middle of what that does not know.
func TestUpgradeAndRollBack(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupEmpty(t, testenv.Postgres(t), testenv.NATSOptions{})
	b.migrate()
	b.exec(testenv.DowngradeToSchema2)

	// Of three events one is published and recorded, one published only.
	b.makeStream(jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.*.*"}})
	b.exec(`select pg_create_logical_replication_slot($1, 'pgoutput')`, b.slot())
	b.exec(firstCreate, b.slot(), b.stream().CachedInfo().Created)
	ids := []string{b.insert(1)[0]}
	first := b.text(`select pg_current_wal_lsn()::text`)
	ids = append(ids, b.insert(2)...)
	for _, id := range ids[:2] {
		b.publishCopy(id)
	}
	b.exec(firstAdvance, first, ids[0])

	requireEnd(t, testenv.StartRelay(t, b.with()), 1, "outbox_relay_batches", "outbox-relay migrate")
	config, err := pgx.ParseConfig(b.url)
	b.must(err)
	b.must(migrations.Up(t.Context(), config, migrations.Target{Schema: "public", Table: "events", Publication: "outbox_relay"}, slog.New(slog.DiscardHandler)))
	b.grant()
	r := b.streaming()
	b.requireStatus("published", ids)
	failed := b.reject(3)
	b.requireStatus("failed", failed)
	b.fix()
	b.exec(`select outbox_retry_all()`)
	ids = append(ids, failed...)
	b.requireStatus("published", ids)
	requireLeaves(t, r)
	b.requireStream(ids)
	if b.count(firstRead) != 1 {
		t.Fatal("the release before could not continue from the checkpoint")
	}

	// It does, and the relay takes it up again.
	ids = append(ids, b.insert(1)...)
	b.publishCopy(ids[len(ids)-1])
	b.exec(firstAdvance, b.text(`select pg_current_wal_lsn()::text`), ids[len(ids)-1])
	r = b.streaming()
	ids = append(ids, b.insert(2)...)
	b.requireStream(ids)
	b.requireStatus("published", ids)

	// What the one before must not take up says so by its format.
	failed = b.reject(1)
	b.requireStatus("failed", failed)
	b.fix()
	announcing := b.barAnnouncements()
	b.exec(`select outbox_retry_all()`)
	b.awaitBarred(announcementGate)
	recording := b.barred("events")
	announcing()
	b.awaitBarred("events")
	if n := b.count(`select format from outbox_relay_checkpoints`); n != 2 {
		t.Fatalf("format %d while rows are published from the table", n)
	}
	recording()
	b.requireStatus("published", failed)
	requireLeaves(t, r)
	if b.count(firstRead) != 1 {
		t.Fatal("the release before could not continue from the checkpoint")
	}
	b.exec(`update outbox_relay_checkpoints set format = 3`)
	requireEnd(t, b.start(), 1, "its format is 3", "run the release that wrote it")
}

// Two releases take turns under load, as in a rolling upgrade that is rolled back and done again: by stops, and by crashes.
// The older one is UPGRADE_FROM, a commit of this repository, or the newest release.
func TestReleasesByTurns(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	from := cmp.Or(os.Getenv("UPGRADE_FROM"), testenv.Releases[len(testenv.Releases)-1].Commit)
	releases := []string{testenv.RelayBinary(t), testenv.ReleaseBinary(t, from)} // the newer, the older
	b := setupEmpty(t, testenv.Postgres(t), testenv.NATSOptions{})
	requireEnd(t, testenv.StartBinary(t, releases[1], b.with(), "migrate"), 0)
	r := testenv.StartBinary(t, releases[1], b.with(noWindow))
	r.WaitLog("msg=streaming")
	o, w := b.oracle(), b.write(4)
	w.await(1000)
	requireEnd(t, testenv.StartBinary(t, releases[0], b.with(), "migrate"), 0)
	for turn := range 6 {
		next := testenv.StartBinary(t, releases[turn%2], b.with(noWindow))
		next.WaitLog("standing by")
		w.await(1000)
		if turn%3 == 2 {
			r.Kill()
		} else {
			requireLeaves(t, r)
		}
		next.WaitLog("msg=streaming")
		w.await(1000)
		r = next
	}
	w.stop()
	b.requireStream(o.committed())
	requireLeaves(t, r)
}

// A database that a release has used is upgraded, rolled back and upgraded again. Each relay inherits
// unfinished work, and the stream gets each event once, in order.
func TestUpgradeFromReleases(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for _, release := range testenv.ReleasesToBuild() {
		t.Run(release.Commit+" runs during migrate", func(t *testing.T) {
			u, old := useRelease(t, release)
			u.migrateUnderLoad()
			u.requireDelivered()
			requireLeaves(t, old)
			u.leaveUnreadWork()
			u.upgradeAndRollBack()
		})
		t.Run(release.Commit+" crashed before migrate", func(t *testing.T) {
			u, old := useRelease(t, release)
			u.crashBeforeRecording(old)
			u.leaveUnreadWork()
			before := u.dumpRows()
			requireEnd(t, u.startMigrate(), 0)
			if after := u.dumpRows(); after != before {
				t.Fatalf("migrate changed the rows from\n%s\nto\n%s", before, after)
			}
			u.upgradeAndRollBack()
		})
	}
}

// The way back from following rows, as the changelog has it.
func TestRollBackAfterFollowingRows(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	u, old := useRelease(t, testenv.Release{Commit: "003d8c0", Schema: 12}) // the last one that can't follow rows
	requireLeaves(t, old)
	requireEnd(t, u.startMigrate(), 0)
	r := u.b.streaming(noWindow, "FOLLOW=rows")
	requeued := u.b.text(`insert into events (aggregate_type, event_type, payload, status) values ('order', 'created', '{}', 'published') returning id`)
	u.b.exec(`update events set status = 'pending' where id = $1`, requeued)
	u.b.requireStatus("published", []string{requeued})
	u.published = append(u.published, u.b.messages()[len(u.published)].id)
	for _, start := range []func() *testenv.Relay{func() *testenv.Relay { return u.b.streaming(noWindow) }, u.startOldRelay} {
		requireLeaves(t, r)
		u.writeEvents()
		r = start()
		u.b.requireStream(u.published)
	}
}

const (
	signedRequestsSchema = 8  // the migration that signs retries and replays
	emitSchema           = 10 // the migration that adds outbox_emit
)

// upgrade is a database that an earlier release has created, with the outcomes that its events must have.
type upgrade struct {
	b         *bundle
	release   testenv.Release
	oldBinary string
	published []string // the ids that the stream must hold, in order
	parked    []string // the ids of the rows that must stay failed
}

// useRelease installs a release with its own roles.sql, and returns its relay after that has published
// and parked events.
func useRelease(t *testing.T, release testenv.Release) (*upgrade, *testenv.Relay) {
	// Roles belong to the whole cluster, so the release gets its own.
	cluster := testenv.OwnPostgres(t, nil)
	// The database is empty, since 86ddae5 can't start next to a publication of all tables.
	b := setupDatabase(t, cluster, testenv.Database(t, cluster), testenv.NATSOptions{})
	u := &upgrade{b: b, release: release, oldBinary: testenv.ReleaseBinary(t, release.Commit)}
	requireEnd(t, testenv.StartBinary(t, u.oldBinary, b.with(), "migrate"), 0)
	roles, err := os.ReadFile(filepath.Join(testenv.ReleaseSource(t, release.Commit), "deploy", "postgres", "roles.sql"))
	b.must(err)
	b.exec(string(roles))
	b.exec(`alter function gen_random_ulid parallel restricted`)
	old := u.startOldRelay()
	u.writeEvents()
	u.parked = b.reject(4)
	u.requireDelivered()
	b.fix()
	return u, old
}

func (u *upgrade) startOldRelay() *testenv.Relay {
	old := testenv.StartBinary(u.b, u.oldBinary, u.b.asRelay(u.b.with(noWindow)))
	old.WaitLog("msg=streaming")
	return old
}

func (u *upgrade) startMigrate() *testenv.Process {
	return testenv.StartRelay(u.b, u.b.with(), "migrate", "--grant-relay", testenv.RelayName)
}

// writeEvents inserts rows, and emits an event if the release can.
func (u *upgrade) writeEvents() {
	u.published = append(u.published, u.b.insert(5)...)
	if u.release.Schema >= emitSchema {
		u.published = append(u.published, u.b.text(`select outbox_emit('order', 'emitted', '{}'::text)`))
	}
}

// migrateUnderLoad writes events during migrate, and after it.
func (u *upgrade) migrateUnderLoad() {
	migrate := u.startMigrate()
	testenv.Eventually(u.b, "migrate to end", func() bool {
		u.writeEvents()
		return !migrate.Running()
	})
	requireEnd(u.b, migrate, 0)
	u.writeEvents()
}

// crashBeforeRecording kills the relay while the stream holds events whose rows are still pending.
func (u *upgrade) crashBeforeRecording(relay *testenv.Relay) {
	unlock := u.b.barred("outbox_relay_checkpoints")
	u.writeEvents()
	u.b.requireStream(u.published)
	relay.Kill()
	// A statement that waits for the lock would otherwise outlive the relay, and record the events.
	u.b.exec(`select pg_terminate_backend(pid, 10000) from pg_stat_activity where usename = $1`, testenv.RelayName)
	unlock()
	if u.b.count(`select count(*) from events where status = 'pending'`) == 0 {
		u.b.Fatal("the relay recorded its events before the crash")
	}
}

// leaveUnreadWork puts events and a retry into the WAL while no relay runs.
func (u *upgrade) leaveUnreadWork() {
	u.writeEvents()
	u.b.exec(`select outbox_retry($1)`, u.parked[0])
	u.published, u.parked = append(u.published, u.parked[0]), u.parked[1:]
	u.writeEvents()
}

// upgradeAndRollBack runs the new relay, the old one, and the new one again on the migrated database.
func (u *upgrade) upgradeAndRollBack() {
	if got := u.b.text(`select pg_get_functiondef('gen_random_ulid'::regproc)`); strings.Contains(got, "int4send") || !strings.Contains(got, "PARALLEL RESTRICTED") {
		u.b.Errorf("want the new body with the user's attribute, got %s", got)
	}
	drain := func(relay *testenv.Relay) {
		u.writeEvents()
		u.requireDelivered()
		requireLeaves(u.b, relay)
	}
	drain(u.b.streaming(noWindow))
	if u.release.Schema >= signedRequestsSchema {
		u.leaveUnreadWork()
	} else {
		u.writeEvents() // such a release ignores signed retries, as the changelog warns
	}
	drain(u.startOldRelay())
	u.leaveUnreadWork()
	drain(u.b.streaming(noWindow))
}

// requireDelivered waits until the stream and the rows show the expected outcome of each event.
func (u *upgrade) requireDelivered() {
	u.b.Helper()
	u.b.requireStatus("failed", u.parked)
	testenv.Eventually(u.b, "all other rows to be published", func() bool {
		return u.b.count(`select count(*) from events where status <> 'published'`) == len(u.parked)
	})
	u.b.requireStream(u.published)
}

func (u *upgrade) dumpRows() string {
	return u.b.text(`select string_agg(events::text, e'\n' order by id) from events`)
}
