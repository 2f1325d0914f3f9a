package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
)

// pastRun has a relay publish n events and stop, and returns their ids.
func (b *bundle) pastRun(n int) (ids []string) {
	b.Helper()
	r := b.streaming()
	ids = b.insert(n)
	b.requireStatus("published", ids)
	requireLeaves(b, r)
	return ids
}

// dumped copies the database into another cluster as docs/moving.md says, and returns the outbox there, with the same
// NATS server. args are for pg_dump.
func (b *bundle) dumped(args ...string) *bundle {
	b.Helper()
	to := b.copiedByDump(args...)
	to.grant()
	return to
}

// copiedByDump is dumped without the roles of the built-in table.
func (b *bundle) copiedByDump(args ...string) *bundle {
	b.Helper()
	testenv.PostgresProgram(b, b.cluster, "pg_dump")
	to := b.elsewhere(testenv.OwnPostgres(b, nil))
	page, err := os.ReadFile("../../../docs/moving.md")
	b.must(err)
	command := regexp.MustCompile(`(?m)^ *(pg_dump) (.*)$`).FindSubmatch(page)
	if command == nil {
		b.Fatal("docs/moving.md has no command for the copy")
	}
	copying := exec.CommandContext(b.Context(), "sh", "-ec", fmt.Sprintf("pg_dump %s %s", strings.Join(args, " "), command[2]))
	copying.Env = append(os.Environ(), "OLD="+b.url, "NEW="+to.url, "PATH="+b.cluster.Bin()+":"+os.Getenv("PATH"))
	if out, err := copying.CombinedOutput(); err != nil {
		b.Fatalf("%s: %v\n%s", copying, err, out)
	}
	return to
}

// elsewhere returns the bundle with an empty database in another cluster.
func (b *bundle) elsewhere(cluster *pgserver.Cluster) *bundle {
	b.Helper()
	to := *b
	to.cluster, to.url, to.granted = cluster, testenv.Database(b, cluster), map[string]bool{}
	to.sql = to.connect()
	to.env = b.with("POSTGRES_URL=" + to.url)
	return &to
}

// adopt runs the command as an administrator of NATS, and returns what it says. Nobody publishes any more,
// so it needn't wait long, unless args say so.
func (b *bundle) adopt(code int, env map[string]string, args ...string) string {
	b.Helper()
	r := b.startAdopt(env, args...)
	if got := r.Wait(5 * time.Minute); got != code {
		b.Errorf("adopt ended with %d, want %d: %s", got, code, r.Logs())
	}
	return r.Logs()
}

// startAdopt starts the command as an administrator of NATS, since the relay's user isn't allowed to update the stream.
func (b *bundle) startAdopt(env map[string]string, args ...string) *testenv.Relay {
	b.Helper()
	env = b.asRelay(env)
	delete(env, "OUTBOX_NATS_USER")
	delete(env, "OUTBOX_NATS_PASSWORD")
	return testenv.StartRelay(b, env, append([]string{"adopt", "--yes", "--wait", "2s"}, args...)...)
}

// output runs a command as the relay's own users, and returns what it says.
func (b *bundle) output(args ...string) string {
	b.Helper()
	r := testenv.StartRelay(b, b.asRelay(b.with()), args...)
	r.Wait(5 * time.Minute)
	return r.Logs()
}

// requireWords requires that a text has these words.
func requireWords(t testing.TB, text string, words ...string) {
	t.Helper()
	for _, want := range words {
		if !strings.Contains(text, want) {
			t.Errorf("it does not say %q: %s", want, text)
		}
	}
}

// A dump without privileges doesn't have what migrate has revoked either. In the copy, too, nobody but the roles that need it
// can have events published.
func TestDumpLetsNobodyElseEmit(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	copied := b.dumped()
	for _, database := range []*bundle{b, copied} {
		database.requireClosed()
	}
	copied.exec(`grant execute on all functions in schema public to public`)
	requireEnd(t, testenv.StartRelay(t, copied.with(), "migrate", "--grant-relay", testenv.RelayName), 0)
	copied.requireClosed()
}

// requireClosed requires that only those who were given a function may use the owner's rights by it. Nobody can call a trigger's function.
func (b *bundle) requireClosed() {
	b.Helper()
	if open := b.text(`select coalesce(string_agg(p.oid::regprocedure::text, ', '), '') from pg_proc p, aclexplode(coalesce(proacl, acldefault('f', proowner))) a
		where a.grantee = 0 and p.prosecdef and p.prorettype <> 'trigger'::regtype and p.proname like 'outbox%'`); open != "" {
		b.Errorf("anybody may execute %s", open)
	}
}

// A dump is restored in another cluster while the relay of the first one runs. The other one takes the
// stream over: it has each event once, and the first relay stops. Then the new cluster is given up.
func TestAdoptADump(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	old := b.streaming()
	ids := b.insert(20)
	b.requireStatus("published", ids)
	to := b.dumped()
	ids = append(ids, b.insert(3)...) // only the old cluster has these
	b.requireStatus("published", ids)
	pending := to.insert(5)
	requireEnd(t, to.start(), 1, "written by Postgres cluster", "`outbox-relay adopt`")
	requireWords(t, to.adopt(0, to.with(), "--dry-run"), "wait until no event")
	if said := to.output("doctor"); strings.Count(said, "`outbox-relay adopt`") != 2 || strings.Contains(said, "set OUTBOX_STREAM") {
		t.Errorf("the doctor has other remedies, too: %s", said)
	}
	// The relay's own user gets a command for an administrator.
	said := to.output("adopt", "--yes")
	_, command, printed := strings.Cut(said, "and then this command again: ")
	if !printed {
		t.Fatalf("no command for an administrator: %s", said)
	}
	testenv.Shell(t, b.nats.URL(), command)
	requireWords(t, to.output("adopt", "--yes"), "Done")
	requireEnd(t, old, 1, "belongs to another relay", "outbox-relay adopt")
	r := to.streaming()
	ids = append(ids, pending...)
	to.requireStatus("published", pending)
	ids = append(ids, to.insert(2)...)
	to.requireStatus("published", ids[len(ids)-2:])
	to.requireStream(ids)
	requireLeaves(t, r)

	waiting := b.insert(2)
	requireEnd(t, b.start(), 1, "belongs to another relay", "`outbox-relay adopt`")
	b.adopt(0, b.with())
	r = b.streaming()
	r.WaitLog("from other publishers") // what the other one has published
	b.requireStatus("published", waiting)
	requireLeaves(t, r)
	r = b.streaming()
	more := b.insert(2)
	b.requireStatus("published", more)
	b.requireStream(append(append(ids, waiting...), more...))
	requireEnd(t, to.start(), 1, "belongs to another relay")
	requireLeaves(t, r)
}

// Published rows are deleted. Those whose events the stream has behind the copy's checkpoint are deleted there
// by the command.
func TestAdoptWithDelete(t *testing.T) {
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	old := b.streaming("AFTER_PUBLISH=delete")
	ids := b.insert(20)
	b.requireNoRows(ids)
	release := b.holdRecording()
	ids = append(ids, b.insert(5)...)
	testenv.Eventually(t, "25 messages", func() bool { return b.last() == 25 })
	to := b.dumped()
	release()
	b.requireNoRows(ids)
	requireLeaves(t, old)
	pending := to.insert(4)
	to.adopt(0, to.with("AFTER_PUBLISH=delete"))
	to.requireNoRows(ids)
	r := to.streaming("AFTER_PUBLISH=delete")
	to.requireNoRows(pending)
	to.requireStream(append(ids, pending...))
	requireLeaves(t, r)
}

// Rows don't show what was published. So the copy must be made behind a clean stop.
func TestAdoptWithKeep(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	old := b.streaming("AFTER_PUBLISH=keep")
	ids := b.insert(20)
	testenv.Eventually(t, "20 messages", func() bool { return b.last() == 20 })
	early := b.dumped()
	requireWords(t, early.adopt(1, early.with("AFTER_PUBLISH=keep")), "OUTBOX_AFTER_PUBLISH=keep", "make the copy again")
	requireLeaves(t, old)
	to := b.dumped()
	requireWords(t, to.adopt(0, to.with()), "only rows that are inserted from now on") // the checkpoint says that rows are kept
	ids = append(ids, to.insert(4)...)
	r := to.streaming("AFTER_PUBLISH=keep")
	ids = append(ids, to.insert(1)...)
	testenv.Eventually(t, "25 messages", func() bool { return b.last() >= 25 })
	requireLeaves(t, r)
	to.requireStream(ids)
}

// The command is killed in each of its steps, and repeated.
func TestAdoptIsKilled(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	old := b.streaming()
	ids := b.insert(20)
	b.requireStatus("published", ids)
	to := b.dumped()
	ids = append(ids, b.insert(5)...)
	b.requireStatus("published", ids)
	requireLeaves(t, old)
	pending := to.insert(5)
	env := to.asRelay(to.with("NATS_USER=", "NATS_PASSWORD="))
	for _, step := range []string{"write into stream", "wait until", "mark rows", "create slot", "write a new checkpoint"} {
		r := testenv.StartRelay(t, env, "adopt", "--yes", "--wait", "1s")
		testenv.Eventually(t, "the step "+step, func() bool { return strings.Contains(r.Logs(), "\n"+step) || !r.Running() })
		r.Kill()
	}
	to.adopt(0, to.with())
	r := to.streaming()
	to.requireStatus("published", pending)
	to.requireStream(append(ids, pending...))
	requireLeaves(t, r)
}

// What can't be adopted is refused by name.
func TestAdoptRefuses(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	r := b.streaming()
	ids := b.insert(20)
	b.requireStatus("published", ids)
	requireWords(t, b.adopt(1, b.with()), "a relay of this cluster is running", "stop it")
	to := b.dumped("--exclude-table-data=outbox_relay_checkpoints")
	requireWords(t, to.adopt(1, to.with()), "the copy has no checkpoint")
	requireEnd(t, to.start(), 1, "belongs to another relay", "OUTBOX_STREAM")

	// A restore of the data alone fires the trigger: the rows get new ids, and all are pending.
	to = b.dumped()
	to.exec(`create table copied as select * from events; truncate events`)
	to.exec(`insert into events (aggregate_type, event_type, payload) select aggregate_type, event_type, payload from copied`)
	requireWords(t, to.adopt(1, to.with()), "the ids of the rows have changed", "--disable-triggers")

	// What was published behind the copy is gone, so nobody knows whose rows it was.
	to = b.dumped()
	b.requireStatus("published", b.insert(3))
	requireLeaves(t, r)
	b.must(b.stream().Purge(t.Context()))
	requireWords(t, to.adopt(1, to.with()), "is gone", "adopt --stream-end")

	to = b.dumped()
	stop := b.others("events.order.created", 2)
	defer stop()
	requireWords(t, to.adopt(1, to.with()), "another relay still publishes")
}

// The new cluster has got the tables by a subscription, which still runs: its rows would be published
// twice.
func TestAdoptASubscription(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFreshOn(t, testenv.OwnPostgres(t, nil), testenv.NATSOptions{})
	old := b.streaming()
	ids := b.insert(20)
	b.requireStatus("published", ids)
	to := b.dumped("--schema-only", "--no-publications")
	b.exec(`create publication everything for all tables`)
	to.exec(`create subscription copy connection '` + strings.TrimSuffix(b.url, "?sslmode=disable") + `' publication everything`)
	testenv.Eventually(t, "all tables copied", func() bool { return to.count(`select count(*) from pg_subscription_rel where srsubstate <> 'r'`) == 0 })
	ids = append(ids, b.insert(5)...)
	b.requireStatus("published", ids)
	to.migrate()
	to.grant()
	requireWords(t, to.adopt(1, to.with()), `subscription "copy" inserts rows`, "disable the subscription")
	requireEnd(t, to.start(), 1, `subscription "copy" inserts rows`, "disable the subscription")
	requireLeaves(t, old)
	testenv.Eventually(t, "all of the old cluster", func() bool { return to.count(`select count(*) from events`) == len(ids) })
	to.exec(`alter subscription copy disable`)
	pending := to.insert(5)
	to.adopt(0, to.with())
	r := to.streaming()
	to.requireStatus("published", append(ids, pending...))
	to.requireStream(append(ids, pending...))
	requireLeaves(t, r)
	to.exec(`alter subscription copy set (slot_name = none)`)
	to.exec(`drop subscription copy`)
}

// pg_upgrade makes a new cluster, without the slot. From 17 on it would take it along, if all WAL were consumed: the
// relay's own last write never is.
func TestAdoptAnUpgrade(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	testenv.PostgresProgram(t, testenv.Postgres(t), "pg_upgrade")
	for _, oldest := range []int{15, 17} {
		t.Run(fmt.Sprint("since ", oldest), func(t *testing.T) {
			t.Parallel()
			b := setupFreshOn(t, testenv.OwnPostgresSince(t, oldest, nil), testenv.NATSOptions{})
			ids := b.pastRun(20)
			pending := b.insert(3)
			if b.cluster.Version() >= 17 {
				b.exec(`select pg_drop_replication_slot($1)`, b.slot())
			}
			b.must(b.cluster.Stop(t.Context(), pgserver.Fast))
			upgraded := testenv.OwnPostgresSince(t, 17, nil)
			b.must(upgraded.Stop(t.Context(), pgserver.Fast))
			b.must(upgraded.Upgrade(t.Context(), b.cluster))
			b.must(upgraded.Restart(t.Context()))

			to := *b
			to.cluster, to.url = upgraded, upgraded.URL(b.database())
			to.sql, to.env = to.connect(), b.with("POSTGRES_URL="+to.url)
			requireEnd(t, to.start(), 1, "`outbox-relay adopt`")
			to.adopt(0, to.with())
			r := to.streaming()
			to.requireStatus("published", pending)
			to.requireStream(append(ids, pending...))
			requireLeaves(t, r)
		})
	}
}

// The stream is gone, and a mirror of it has taken its place, with the same sequences.
func TestAdoptAMirror(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	ids := b.pastRun(20)
	mirror := jetstream.StreamConfig{Name: "COPY", Mirror: &jetstream.StreamSource{Name: "EVENTS"}, Storage: jetstream.FileStorage}
	copied, err := b.js.CreateStream(t.Context(), mirror)
	b.must(err)
	testenv.Eventually(t, "the mirror to have all", func() bool {
		info, err := copied.Info(t.Context())
		return err == nil && info.State.LastSeq == uint64(len(ids))
	})
	b.must(b.js.DeleteStream(t.Context(), "EVENTS"))
	mirror.Mirror, mirror.Subjects = nil, []string{"events.*.*"}
	_, err = b.js.UpdateStream(t.Context(), mirror)
	b.must(err)
	env := b.with("STREAM=COPY")
	requireEnd(t, b.start("STREAM=COPY"), 1, "belongs to stream EVENTS", "`outbox-relay adopt`")
	b.adopt(0, env)
	r := b.streaming("STREAM=COPY")
	more := b.insert(3)
	b.requireStatus("published", more)
	if n := b.count(`select stream_sequence from outbox_relay_checkpoints`); n != len(ids)+3 {
		t.Errorf("the checkpoint is at %d", n)
	}
	requireLeaves(t, r)
}

// A stream that is restored from a backup under its own name needs no adoption, although it says that it was
// made later. What an older backup lacks is published again as docs/restoring.md says.
func TestRestoredStream(t *testing.T) {
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	ids := b.pastRun(20)
	backup := filepath.Join(t.TempDir(), "backup")
	command := func(args ...string) {
		t.Helper()
		if out, err := exec.Command(filepath.Join(testenv.NATSCommand(t), "nats"), append([]string{"--server", b.nats.URL(), "stream"}, args...)...).CombinedOutput(); err != nil {
			t.Fatalf("nats stream %s: %v\n%s", args[0], err, out)
		}
	}
	restore := func() {
		t.Helper()
		b.must(b.js.DeleteStream(t.Context(), "EVENTS"))
		command("restore", backup, "--no-progress")
	}
	made := time.Now().UTC().Format(time.RFC3339Nano)
	command("backup", "EVENTS", backup, "--no-progress")
	restore()
	r := b.streaming()
	ids = append(ids, b.insert(3)...)
	b.requireStatus("published", ids)
	b.requireStream(ids)
	requireLeaves(t, r)

	lost := append(ids[20:], b.pastRun(5)...)
	restore() // without what came after the backup
	b.forgetRecent()
	r = b.start()
	requireEnd(t, r, 1, "the stream was deleted and recreated")
	b.followAdopt(r.Logs())
	r = b.streaming()
	requireEnd(t, testenv.StartRelay(t, b.env, "replay", "--from", made, "--run", "again", "--yes"), 0)
	for i, id := range lost {
		lost[i] = id + ":again"
	}
	b.requireStream(append(ids[:20:20], lost...))
	requireLeaves(t, r)
}

// An outbox whose last events were emitted has no rows for them. It can be moved all the same, as docs/moving.md says.
func TestAdoptAfterEmittedEvents(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	b.exec(`delete from events`)
	r := b.streaming()
	var want []string
	for range 3 {
		want = append(want, b.text(`select outbox_emit('order', 'placed', '{}')`))
	}
	b.requireStream(want)
	if said := b.output("wait"); !strings.Contains(said, "Every event") {
		t.Fatal(said)
	}
	to := b.dumped()
	requireLeaves(b, r)
	pending := to.insert(2)                                                                   // step 4: the application writes to the new cluster
	requireWords(t, to.adopt(1, to.with()), "the ids of the rows have changed", "--ids-kept") // it can't know
	to.adopt(0, to.with(), "--ids-kept")
	r = to.streaming()
	to.requireStatus("published", pending)
	to.requireStream(append(want, pending...))
	requireLeaves(t, r)
}

// Nor do the messages of a replay have the ids of rows: they are called <id>:<run>.
func TestAdoptAfterAReplay(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	r := b.streaming()
	ids := b.insert(100)
	b.requireStatus("published", ids)
	replay := testenv.StartRelay(t, b.with("NATS_USER=", "NATS_PASSWORD="), "replay", "--yes", "--aggregate-type", "order")
	if code := replay.Wait(time.Minute); code != 0 || b.last() != 200 {
		t.Fatalf("replay: %d, %d messages: %s", code, b.last(), replay.Logs())
	}
	requireLeaves(b, r)
	to := b.dumped()
	pending := to.insert(2) // step 4: the application writes to the new cluster
	to.adopt(0, to.with())
	r = to.streaming()
	to.requireStatus("published", pending)
	requireLeaves(t, r)
}

// docs/moving.md, "To a new stream": what the first relay has published is not in the second stream, too. wait waits for a row
// that was locked when its event was published.
func TestNewStreamWhileARowIsLocked(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setup(t)
	r := b.streaming()
	b.requireStatus("published", b.insert(3))
	release := b.holdRecording()
	late := b.insert(1)
	testenv.Eventually(t, "4 messages", func() bool { return b.last() == 4 })
	holder := b.connect()
	_, err := holder.Exec(t.Context(), `begin; select from events where id = '`+late[0]+`' for update`)
	b.must(err)
	release()
	second := b.with("SLOT="+b.slot()+"_2", "PUBLICATION=relay_2", "STREAM=EVENTS_2", "SUBJECT=new.{aggregate_type}.{event_type}", "POSTGRES_URL="+b.url)
	requireEnd(t, testenv.StartRelay(t, second, "migrate", "--grant-relay", testenv.RelayName), 0)
	waiting := testenv.StartRelay(t, b.asRelay(b.with()), "wait")
	waiting.WaitLog("1 row is locked by the application")
	_, err = holder.Exec(t.Context(), `rollback`)
	b.must(err)
	requireEnd(t, waiting, 0)
	requireLeaves(t, r)
	delete(second, "OUTBOX_NATS_USER")
	delete(second, "OUTBOX_NATS_PASSWORD")
	to := testenv.StartRelay(t, second)
	to.WaitLog("msg=streaming")
	next := b.insert(1)
	b.requireStatus("published", next)
	stream, err := b.js.Stream(t.Context(), "EVENTS_2")
	b.must(err)
	first, err := stream.GetMsg(t.Context(), 1)
	b.must(err)
	if id := first.Header.Get("Nats-Msg-Id"); id != next[0] {
		t.Errorf("%s is in both streams", id)
	}
}
