package e2e

import (
	"encoding/json"
	"fmt"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
)

// laptop is a database on which dev runs with the owner's role, and without a slot or stream of its own in the variables.
type laptop struct {
	guest
	dev    *testenv.Relay
	shape  laptopShape
	events int // inserted by publishOne
}

type laptopShape struct{ create, insert, variables string }

const (
	insertEvent = `insert into events (aggregate_type, event_type, payload) values ('order', 'placed', '%d')`
	serialBox   = `create table box (id bigserial primary key, payload text, sent timestamp)`
	insertBox   = `insert into box (payload) values ('%d')`
	asIsBox     = "TABLE=box;TABLE_LAYOUT=as-is;"
)

var laptopShapes = map[string]laptopShape{
	"built-in":            {insert: insertEvent},
	"rows in a time zone": {serialBox, insertBox, asIsBox + "COLUMN_PUBLISHED_AT=sent;FOLLOW=rows;TIME_ZONE=Asia/Tokyo"},
	"delete":              {serialBox, insertBox, asIsBox + "AFTER_PUBLISH=delete"},
	"keep":                {serialBox, insertBox, asIsBox + "AFTER_PUBLISH=keep"},
	"partitions of a second table": {`create table first (id bigserial primary key, payload text, sent timestamp); ` + serialBox + ` partition by hash (id);
		create table box_0 partition of box for values with (modulus 1, remainder 0)`, insertBox, "TABLE=first,box;TABLE_LAYOUT=as-is;COLUMN_PUBLISHED_AT=sent"},
}

func setupLaptop(t *testing.T, cluster *pgserver.Cluster, database, shape string) *laptop {
	t.Helper()
	l := &laptop{guest: guest{bundle: setupDatabase(t, cluster, database, testenv.NATSOptions{})}, shape: laptopShapes[shape]}
	l.env = map[string]string{"OUTBOX_POSTGRES_URL": l.url, "OUTBOX_NATS_URL": l.nats.URL(), "OUTBOX_HTTP_ADDR": ""}
	if l.shape.create != "" {
		l.env = l.with(strings.Split(l.shape.variables, ";")...)
		l.exec(l.shape.create)
	}
	return l
}

// setupSharedLaptop uses the shared Postgres, where the slot of `run` needs a name of its own.
func setupSharedLaptop(t *testing.T, shape string) *laptop {
	t.Helper()
	l := setupLaptop(t, testenv.Postgres(t), testenv.Database(t, testenv.Postgres(t)), shape)
	l.env["OUTBOX_SLOT"] = l.slot()
	return l
}

func (l *laptop) startDev(flags ...string) {
	l.Helper()
	l.dev = testenv.StartRelay(l, l.env, append([]string{"dev", "--json"}, flags...)...)
	l.dev.WaitLog(`"ready"`)
}

// stopDev also checks that no slot is left.
func (l *laptop) stopDev(signal os.Signal) {
	l.Helper()
	l.dev.Signal(signal)
	l.requireStopped()
}

func (l *laptop) requireStopped() {
	l.Helper()
	if code := l.dev.Wait(time.Minute); code != 0 {
		l.Fatalf("dev exits with %d", code)
	}
	if n := l.count(`select count(*) from pg_replication_slots where database = current_database()`); n != 0 {
		l.Errorf("%d slots are left", n)
	}
}

type devLine struct {
	Type, Message, Stream, Subject string
	Payload                        json.RawMessage
}

func (l *laptop) lines(kind string) (found []devLine) {
	l.Helper()
	for text := range strings.Lines(l.dev.Logs()) {
		var line devLine
		if !strings.HasSuffix(text, "\n") {
			break
		}
		l.must(json.Unmarshal([]byte(text), &line))
		if line.Type == kind {
			found = append(found, line)
		}
	}
	return found
}

// publishOne inserts an event as soon as the table exists, and waits for its line.
func (l *laptop) publishOne() {
	l.Helper()
	l.events++
	testenv.Eventually(l, "the table", func() bool {
		_, err := l.sql.Exec(l.Context(), fmt.Sprintf(l.shape.insert, l.events))
		return err == nil
	})
	l.dev.WaitLog(fmt.Sprintf(`"payload":%d}`, l.events))
}

// requireEach checks that the stream has each event from first on once, in order.
func (l *laptop) requireEach(first int) {
	l.Helper()
	var got, want []string
	for _, m := range l.messages() {
		got = append(got, string(m.Data))
	}
	for n := first; n <= l.events; n++ {
		want = append(want, fmt.Sprint(n))
	}
	if !slices.Equal(got, want) {
		l.Fatalf("the stream has %q, want %q", got, want)
	}
}

// reset makes a reset once dev is idle, publishes an event, and waits until dev is ready again.
func (l *laptop) reset(cause string, do func()) {
	l.Helper()
	l.expect(0, "", "wait")
	ready := len(l.lines("ready"))
	do()
	l.publishOne()
	testenv.Eventually(l, "dev to be ready after: "+cause, func() bool { return len(l.lines("ready")) > ready })
	l.expect(0, "", "wait")
	if !slices.ContainsFunc(l.lines("reset"), func(line devLine) bool { return strings.Contains(line.Message, cause) }) {
		l.Fatalf("no reset says %q", cause)
	}
}

const truncateAll = `do $$ begin execute 'truncate ' || (select string_agg(format('%I.%I', schemaname, tablename), ', ') from pg_tables
	where schemaname in ('public', 'outbox_relay')) || ' restart identity cascade'; end $$;`

func TestDevContinuesAfterResets(t *testing.T) {
	testenv.NotShort(t)
	t.Parallel()
	for shape := range laptopShapes {
		t.Run(shape, func(t *testing.T) {
			if shape != "built-in" {
				testenv.Full(t)
			}
			t.Parallel()
			l := setupSharedLaptop(t, shape)
			l.startDev()
			_, err := l.js.CreateConsumer(t.Context(), "EVENTS", jetstream.ConsumerConfig{Durable: "service"})
			l.must(err)
			l.publishOne()
			l.reset("tables were emptied", func() { l.exec(truncateAll) })
			l.reset("was dropped", func() { l.exec(`drop schema public cascade; create schema public;` + l.shape.create) })
			l.reset("was dropped", func() { l.exec(`drop table if exists events, first, box;` + l.shape.create) })
			l.stopDev(syscall.SIGHUP)
			l.startDev() // it knows the table, and doesn't ask
			l.publishOne()
			l.expect(0, "", "wait")
			l.dev.Kill()
			l.startDev()
			l.publishOne()
			l.requireEach(1)
			_, err = l.js.Consumer(t.Context(), "EVENTS", "service")
			l.must(err)

			l.reset("stream EVENTS was deleted", func() {
				l.nats.Stop()
				l.must(os.RemoveAll(l.nats.StoreDir()))
				l.nats.Restart()
			})
			testenv.Eventually(t, "the test's connection", l.nc.IsConnected)
			l.requireEach(l.events)
			if logs := l.dev.Logs(); strings.Contains(logs, "another relay") || strings.Contains(logs, `"parked"`) {
				t.Error("dev blames another relay, or has parked an event")
			}
			l.stopDev(syscall.SIGINT)
		})
	}
}

// A suite empties the tables right before each test, so ids repeat within milliseconds.
func TestDevKeepsUpWithCleaner(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for shape := range laptopShapes {
		t.Run(shape, func(t *testing.T) {
			if shape != "delete" {
				testenv.Full(t)
			}
			t.Parallel()
			l := setupSharedLaptop(t, shape)
			l.startDev()
			for range 12 {
				l.exec(truncateAll)
				l.publishOne()
			}
			l.expect(0, "", "wait")
			l.requireEach(1)
			l.stopDev(syscall.SIGTERM)
		})
	}
}

// A cleaner locks one table after another, and a record needs several of them. The cleaner must not be a deadlock's victim.
func TestDevGivesWayToCleaner(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "events")
	t.Parallel()
	for _, lockedFirst := range []string{"events", "outbox_relay_checkpoints", "outbox_relay_leftovers"} {
		t.Run(lockedFirst, func(t *testing.T) {
			t.Parallel()
			l := setupSharedLaptop(t, "built-in")
			cleaner := l.connect()
			l.exec(`do $$ begin execute format('alter database %I set deadlock_timeout = %L', current_database(), '1h'); end $$`) // the relay is never the victim
			l.startDev()
			l.nats.Stop()
			l.events++
			l.exec(fmt.Sprintf(insertEvent, l.events))
			_, err := cleaner.Exec(t.Context(), `begin; lock `+lockedFirst)
			l.must(err)
			l.nats.Restart()
			testenv.Eventually(t, "the record to wait for the lock", func() bool {
				return l.count(`select count(*) from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'
					and application_name = 'outbox-relay recorder'`) > 0
			})
			_, err = cleaner.Exec(t.Context(), truncateAll+`commit`)
			l.must(err)
			l.publishOne()
			l.expect(0, "", "wait")
			testenv.Eventually(t, "the test's connection", l.nc.IsConnected)
			l.requireEach(1)
			l.stopDev(syscall.SIGTERM)
		})
	}
}

// A stop in the middle of a query ends dev's connection, whose backend holds dev's lock a little longer.
func TestDevDropsSlotAfterInterruptedQuery(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	l := setupSharedLaptop(t, "built-in")
	l.startDev()
	slot := l.text(`select slot_name from pg_replication_slots where database = current_database()`)
	awaitBackend := func(condition string) {
		testenv.Eventually(t, condition, func() bool {
			return l.count(`select count(*) from pg_stat_activity where datname = current_database() and `+condition) > 0
		})
	}
	cleaner := l.connect()
	formerBackend := l.connect()
	_, err := cleaner.Exec(t.Context(), `begin; lock outbox_relay_secret`)
	l.must(err)
	awaitBackend(`wait_event = 'relation' and application_name = '` + slot + `'`)
	locked := make(chan error, 1)
	go func() {
		_, err := formerBackend.Exec(t.Context(), `select pg_advisory_lock(hashtextextended($1, 0))`, slot)
		locked <- err
	}()
	awaitBackend(`wait_event = 'advisory'`)
	l.dev.Signal(syscall.SIGINT)
	l.must(<-locked)
	l.must(cleaner.Close(t.Context()))
	awaitBackend(`state = 'idle' and query like '%pg_try_advisory_lock%'`)
	l.must(formerBackend.Close(t.Context()))
	l.requireStopped()
}

// An event of outbox_emit that was not read before the tables were emptied is still published.
func TestDevKeepsUnreadEmittedEvents(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	l := setupSharedLaptop(t, "built-in")
	l.startDev()
	l.nats.Stop()
	l.exec(`select outbox_emit('order', 'placed', '0')`)
	l.exec(truncateAll)
	l.nats.Restart()
	l.publishOne()
	l.expect(0, "", "wait")
	testenv.Eventually(t, "the test's connection", l.nc.IsConnected)
	l.requireEach(0)
	l.stopDev(syscall.SIGINT)
}

func TestDevContinuesOnNewDatabaseAndServer(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	cluster := testenv.OwnPostgres(t, nil)
	l := setupLaptop(t, cluster, cluster.URL("postgres"), "built-in")
	admin := l.sql
	forward := testenv.NewProxy(t, fmt.Sprint("127.0.0.1:", cluster.Port()))
	l.exec(`create database app`)
	address, err := url.Parse(cluster.URL("app"))
	l.must(err)
	address.Host = forward.Addr()
	l.url = address.String()
	l.env["OUTBOX_POSTGRES_URL"] = address.String()
	l.sql = l.connect()
	l.startDev()
	l.publishOne()
	l.reset("the database was recreated", func() {
		for statement := range strings.Lines(readDocumentedDrop(t)) {
			_, err := admin.Exec(t.Context(), statement)
			l.must(err)
		}
		l.sql = l.connect()
	})
	moveTo := func(statement string) {
		other := testenv.OwnPostgres(t, nil)
		l.url = other.URL("postgres")
		l.sql = l.connect()
		l.exec(`create database app`)
		l.url = other.URL("app")
		l.sql = l.connect()
		l.exec(statement)
		forward.Redirect(fmt.Sprint("127.0.0.1:", other.Port()))
	}
	l.reset("Postgres was replaced", func() { moveTo(`select`) })
	l.requireEach(1)

	moveTo(`create table events (id text primary key); insert into events values ('of production')`)
	l.dev.Wait(time.Minute)
	if !strings.Contains(l.dev.Logs(), "has 1 row") || l.count(`select count(*) from pg_publication`) != 0 {
		t.Error("dev has followed the port-forward to a table with rows")
	}
}

// readDocumentedDrop returns the manual's statements that recreate a database under dev.
func readDocumentedDrop(t *testing.T) string {
	page, err := os.ReadFile("../../../docs/developing.md")
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(page), "```sql\n")
	statements, _, _ := strings.Cut(rest, "```")
	return statements
}

func TestDevRefusesWhatRunHasUsed(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	l := setupSharedLaptop(t, "built-in")
	l.startDev()
	l.publishOne()
	l.expect(1, "another `outbox-relay dev` is running", "dev")
	l.expect(1, "that is `outbox-relay dev`", "run")
	l.stopDev(syscall.SIGINT)

	r := testenv.StartRelay(t, l.env, "run")
	r.WaitLog("msg=streaming")
	l.insert(1)
	l.expect(0, "", "wait")
	requireLeaves(t, r)
	const drop = "operating.md#removing-the-relay"
	l.expect(1, drop, "dev --yes")
	l.expect(1, drop, "dev --yes", "TABLE=elsewhere.events", "SLOT=other", "STREAM=OTHER", "SUBJECT=other")
	l.expect(1, "dev refuses stream EVENTS", "dev --yes", "POSTGRES_URL="+testenv.Database(t, l.cluster))

	l.awaitFreeSlot()
	l.expect(0, "", "drop "+l.slot())
	question := l.expect(1, "pass --yes", "dev")
	for _, fact := range []string{l.database(), fmt.Sprint("127.0.0.1:", l.cluster.Port()), "has 2 rows", "messages that are not from dev (1)"} {
		if !strings.Contains(question, fact) {
			t.Errorf("the question lacks %q", fact)
		}
	}
	l.startDev("--yes")
	l.publishOne()
	l.stopDev(syscall.SIGINT)
}

// The second dev on one NATS server takes a stream of its own, and the commands follow it.
func TestDevOfTwoDatabases(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	first := setupSharedLaptop(t, "built-in")
	second := setupSharedLaptop(t, "built-in")
	_, err := first.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.>"}, Retention: jetstream.WorkQueuePolicy})
	first.must(err)
	second.env = first.with("POSTGRES_URL=" + second.url)
	for _, l := range []*laptop{first, second} {
		l.startDev()
		l.publishOne()
		l.expect(0, "", "wait")
		l.expect(0, `"name": "`+l.lines("ready")[0].Stream+`"`, "status --json")
	}
	first.requireEach(1)
	second.expect(0, "", "doctor")

	// Each keeps its stream when NATS comes back empty, whichever is quicker.
	first.dev.Freeze()
	first.nats.Stop()
	first.must(os.RemoveAll(first.nats.StoreDir()))
	second.exec(`select outbox_emit('order', 'placed', '7')`)
	first.nats.Restart()
	second.dev.WaitLog(`"payload":7}`)
	first.dev.Thaw()
	first.publishOne()
	for _, l := range []*laptop{first, second} {
		if events := l.lines("event"); events[1].Stream != events[0].Stream {
			t.Errorf("dev has moved from %s to %s", events[0].Stream, events[1].Stream)
		}
	}
	second.exec(`insert into events (aggregate_type, event_type, payload, headers) values ('order', 'placed', '{}', '{"a b": "c"}')`)
	second.dev.WaitLog(`"type":"parked"`)
	second.stopDev(syscall.SIGINT)
	first.stopDev(syscall.SIGINT)
}

// The command that `run` prints for a new database with an old stream lets it publish there.
func TestNewDatabaseWithOldStream(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	l := setupSharedLaptop(t, "built-in")
	l.expect(0, "", "migrate")
	_, err := l.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.>"},
		Metadata: map[string]string{"outbox-relay.system": "1", "outbox-relay.slot": l.slot()}})
	l.must(err)
	remedy := regexp.MustCompile(`and consumers: (nats .*)`).FindStringSubmatch(l.expect(1, "outbox-relay adopt", "run"))
	testenv.Shell(t, l.nats.URL(), remedy[1])
	testenv.StartRelay(t, l.env, "run")
	l.requireStream(l.insert(1))
}
