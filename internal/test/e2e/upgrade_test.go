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

// These are the statements by which a relay of schema 2 wrote its checkpoint.
const (
	firstCreate = `insert into outbox_relay_checkpoints (slot, format, phase, system_identifier, timeline,
			commit_lsn, ordinal, confirmed_lsn, stream, stream_created_at, stream_sequence, unrecorded_bound, publication_state)
		select $1::text, 1, 'streaming', (select system_identifier::text from pg_control_system()), 1, confirmed_flush_lsn, 0, confirmed_flush_lsn,
			'EVENTS', $2, 0, 65536, outbox_relay_publication_state('outbox_relay', 'events') from pg_replication_slots where slot_name = $1::text`
	firstAdvance = `with advanced as (
			update outbox_relay_checkpoints set commit_lsn = $1::pg_lsn, ordinal = 1, stream_sequence = stream_sequence + 1,
				message_id = coalesce(nullif($2::text, ''), message_id),
				confirmed_lsn = greatest(confirmed_lsn, $1::pg_lsn), updated_at = now()
			where (commit_lsn, ordinal) <= ($1::pg_lsn, 1::bigint) returning slot)
		update events set status = 'published', published_at = now() from advanced where id = $2`
)

func TestUpgradeFromSchema2(t *testing.T) {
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

	b.exec(`update outbox_relay_checkpoints set format = 3`)
	requireEnd(t, b.start(), 1, "its format is 3", "run the release that wrote it")
}

// The relay knows only the current schema. Its start and doctor name the remedy for each column that an older one lacks.
func TestOlderSchemaIsRefused(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupFresh(t)
	for table, column := range map[string]string{"outbox_relay_checkpoints": "facts", "outbox_relay_batches": "versions",
		"outbox_relay_leftovers": "version", "outbox_relay_secret": "retired"} {
		b.exec(`alter table ` + table + ` drop column ` + column)
		requireEnd(t, b.start(), 1, table, "was made by an earlier release", "outbox-relay migrate")
		requireEnd(t, testenv.StartRelay(t, b.with(), "doctor"), 1)
		requireEnd(t, testenv.StartRelay(t, b.with(), "migrate"), 0)
	}
	b.streaming()
	b.requireStream(b.insert(1))
}

// Two releases take turns under load, as in a rolling upgrade that is rolled back and done again: by stops, and by crashes.
// The older one is UPGRADE_FROM, a commit of this repository, or the newest release.
func TestReleasesByTurns(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	from := cmp.Or(os.Getenv("UPGRADE_FROM"), testenv.LastRelease().Commit)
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

// A database that a release has used is upgraded. For the last release, it is also rolled back and upgraded again. Each relay inherits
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

// readersSchema is the first schema whose relay registers its slot for outbox_emit. With an older relay, the current function defers
// its events.
const readersSchema = 12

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
	if u.release.Schema >= readersSchema {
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

// upgradeAndRollBack runs the new relay on the migrated database. If the old relay is the last release, it runs next, and then the new one again.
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
	if u.release != testenv.LastRelease() {
		return
	}
	u.leaveUnreadWork()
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
