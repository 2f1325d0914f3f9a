package drills

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
)

const patience = 2 * time.Minute

// drill has one installation: servers, relay, application and consumer.
type drill struct {
	*testing.T
	scenario
	random *rand.Rand
	binary string
	env    map[string]string
	tables []string
	// zone is that of the rows' times with local-time. The relay isn't told.
	zone string

	cluster *pgserver.Cluster
	sql     *pgx.Conn
	nats    *testenv.NATSServer
	js      jetstream.JetStream
	relay   *testenv.Process

	// events has all that the application has written. An event's payload is its index.
	events []*event
	// installedAt is before all events except those from before the relay.
	installedAt time.Time
	// inbox is connected to the consumer's database.
	inbox *pgx.Conn
	// hasOwnRole is true once the relay and adopt use the role "relay". isTableRevoked is true while that role can't read the last table.
	hasOwnRole     bool
	isTableRevoked bool
	// hasSkippedMessages is true once adopt --stream-end has run. The last messages are then never compared with the slot.
	hasSkippedMessages bool
	// transcript has the output of all commands and relays since the disaster.
	transcript strings.Builder
	// reports is what status has said before the operator repaired or accepted anything.
	reports string
}

func (d *drill) must(err error) {
	d.Helper()
	if err != nil {
		d.Fatal(err)
	}
}

func (d *drill) tossCoin() bool { return d.random.IntN(2) == 0 }

func (d *drill) exec(sql string) {
	d.Helper()
	_, err := d.sql.Exec(d.Context(), sql)
	d.must(err)
}

func (d *drill) holds(condition string) (holds bool) {
	d.Helper()
	d.must(d.sql.QueryRow(d.Context(), "select "+condition).Scan(&holds))
	return holds
}

// usePostgres starts the cluster if necessary, and points the application and the relay to it.
func (d *drill) usePostgres(cluster *pgserver.Cluster) {
	if !cluster.Running() {
		d.must(cluster.Restart(d.Context()))
	}
	conn, err := pgx.Connect(d.Context(), cluster.URL("postgres"))
	d.must(err)
	d.Cleanup(func() { _ = conn.Close(context.Background()) })
	d.cluster = cluster
	d.sql = conn
	d.env["OUTBOX_POSTGRES_URL"] = cluster.URL("postgres")
}

func (d *drill) connectNATS() {
	conn, err := nats.Connect(d.nats.URL(), nats.NoReconnect())
	d.must(err)
	d.Cleanup(conn.Close)
	d.js, err = jetstream.New(conn)
	d.must(err)
}

func (d *drill) install() {
	d.Cleanup(func() {
		if d.Failed() && d.relay != nil {
			d.Logf("transcript:\n%s\nlast relay:\n%s", &d.transcript, d.relay.Logs())
		}
	})
	d.nats = testenv.NATS(d, testenv.NATSOptions{})
	d.connectNATS()
	d.env = map[string]string{"OUTBOX_NATS_URL": d.nats.URL(), "OUTBOX_HTTP_ADDR": fmt.Sprint("127.0.0.1:", testenv.FreePort(d)),
		"OUTBOX_STREAM_MODE": d.scenario[2], "OUTBOX_FOLLOW": d.scenario[3], "OUTBOX_AFTER_PUBLISH": d.scenario[4],
		"OUTBOX_BACKFILL": fmt.Sprint(d.has("backfill"))}
	d.usePostgres(testenv.OwnPostgres(d, nil))
	d.createTables()
	if d.has("no-backfill") && d.has("inserts") {
		for _, old := range d.write() {
			old.predatesRelay = true
		}
	}
	d.installedAt = time.Now()
	d.declareStream()
	d.startRelay()
	if d.has("mirror", "lagging-mirror") {
		mirror := d.describeStream("COPY")
		mirror.Mirror = &jetstream.StreamSource{Name: "EVENTS"}
		_, err := d.js.CreateStream(d.Context(), mirror)
		d.must(err)
	}
	d.createInbox()
	d.recreateConsumer()
}

// createTables begins with the built-in table even for serial ids, since only that comes with outbox_emit.
func (d *drill) createTables() {
	d.tables = []string{"events"}
	if d.has("several-tables", "unreadable-table") {
		d.exec(`create schema tenant`)
		d.tables = append(d.tables, "tenant.events")
	}
	d.env["OUTBOX_TABLE"] = strings.Join(d.tables, ",")
	d.require("migrate")
	if d.has("ulid") && d.has("timestamptz") {
		return
	}
	d.exec(`drop publication outbox_relay`)
	id := "uuid primary key default gen_random_uuid()"
	if d.has("serial") {
		id = "bigserial primary key"
	}
	created := "set default now()"
	if d.has("local-time") {
		d.zone = []string{"Asia/Tokyo", "America/Denver"}[d.random.IntN(2)]
		created = "type timestamp, alter created_at set default (now() at time zone '" + d.zone + "')"
	}
	for _, table := range d.tables {
		d.exec(`drop trigger if exists check_outbox_update on ` + table)
		d.exec(`drop trigger on_events_create on ` + table + `; alter table ` + table + ` drop id cascade, add id ` + id + `,
			alter created_at ` + created + `, alter status set default 'pending'`)
	}
	d.env["OUTBOX_COLUMN_ID"] = "id"
	d.require("migrate")
}

func (d *drill) describeStream(name string, subjects ...string) jetstream.StreamConfig {
	config := jetstream.StreamConfig{Name: name, Subjects: subjects}
	if d.has("work-queue") {
		config.Retention = jetstream.WorkQueuePolicy
	}
	if d.has("own") {
		config.Duplicates = 100 * time.Millisecond // a real restore takes longer than the window, too
	}
	return config
}

// declareStream creates the stream unless the relay does that.
func (d *drill) declareStream() {
	if d.has("any", "work-queue") {
		_, err := d.js.CreateStream(d.Context(), d.describeStream("EVENTS", "events.*.*"))
		d.must(err)
	}
}

// run returns a command's output, and whether it has succeeded.
func (d *drill) run(args ...string) (output string, succeeded bool) {
	command := testenv.StartBinary(d, d.binary, d.chooseRole(args[0]), args...)
	code := command.Wait(patience)
	fmt.Fprintf(&d.transcript, "$ %s\n%s", strings.Join(args, " "), command.Logs())
	return command.Logs(), code == 0
}

func (d *drill) require(args ...string) {
	d.Helper()
	if output, succeeded := d.run(args...); !succeeded {
		d.Fatalf("%s has failed: %s", args, output)
	}
}

func (d *drill) startRelay() {
	d.relay = testenv.StartBinary(d, d.binary, d.chooseRole("run"))
	d.relay.WaitLog("msg=streaming")
	d.grantTable()
	d.require("wait")
}

// stopRelay kills the relay in half of the sudden drills.
func (d *drill) stopRelay() {
	if d.has("sudden") && d.tossCoin() {
		d.relay.Kill()
	} else {
		d.relay.Terminate()
	}
	d.awaitFreeSlot()
	d.ageMessages()
}

func (d *drill) awaitFreeSlot() {
	testenv.Eventually(d, "a free slot", func() bool { return d.holds(`not exists (select from pg_replication_slots where active)`) })
}
