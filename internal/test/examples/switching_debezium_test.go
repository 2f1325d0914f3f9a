package examples

import (
	"context"
	"encoding/json"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/debezium"
)

// routedShop is a shop whose outbox Debezium Server publishes to stream SHOP. The table named "written" has a copy of each event.
type routedShop struct {
	*shop
	router     *testenv.Process
	stopWriter func()
	// deletesRows makes the writer delete each row in the transaction that inserts it.
	deletesRows bool
}

func setupRouted(t *testing.T, stream jetstream.StreamConfig, deletesRows bool) *routedShop {
	testenv.Full(t)
	t.Parallel()
	// docs/debezium.md uses a fixed slot name, so each test needs its own Postgres.
	s := &routedShop{shop: setupOn(t, testenv.Database(t, testenv.OwnPostgres(t, nil))), deletesRows: deletesRows}
	s.exec(`create table outboxevent (id uuid primary key, aggregatetype varchar(255) not null, aggregateid varchar(255) not null,
			type varchar(255) not null, payload jsonb);
		create table written (n serial primary key, id uuid not null, kind text not null, content text);
		create publication dbz_publication for all tables`)
	stream.Name = "SHOP"
	stream.Subjects = []string{debezium.Subjects}
	_, err := s.js.CreateStream(t.Context(), stream)
	s.must(err)
	s.startRouter()
	s.resumeWriter()
	return s
}

// startRouter starts Debezium without stored offsets. It has the manual's settings, and the JSON converter without schemas.
func (s *routedShop) startRouter() {
	s.Helper()
	installation, err := debezium.Install(s.Context(), s.Logf)
	s.must(err)
	settings := regexp.MustCompile(`(?m)^ *debezium\.source\.\S+$`).FindAllString(s.readExample("../docs/debezium.md"), -1)
	cmd, err := installation.Command(debezium.Connector{
		Dir: s.TempDir(), PostgresURL: s.url, NATSURL: s.nats.URL(), Table: "public.outboxevent", Slot: "debezium", Publication: "dbz_publication",
		Properties: append(settings, "debezium.format.schemas.enable=false"),
	})
	s.must(err)
	s.router = testenv.StartCommand(s, cmd)
	s.router.WaitLog("Processing messages")
}

func (s *routedShop) stopRouter() {
	s.Helper()
	if strings.Contains(s.router.Logs(), " ERROR ") {
		s.Fatal("Debezium has logged an error")
	}
	if code := s.router.Terminate(); code != debezium.StopCode {
		s.Fatalf("Debezium has ended with exit code %d", code)
	}
}

func (s *routedShop) resumeWriter() {
	s.Helper()
	sql := `with event as (insert into outboxevent (id, aggregatetype, aggregateid, type, payload)
			select gen_random_uuid(), (array['Cart', 'shop.Shelf'])[n % 2 + 1], 'one', 'Made', case when n % 7 > 0 then jsonb_build_object('n', n, 'é', 12.50) end
			from (select count(*) as n from written) as counted returning *)
		insert into written (id, kind, content) select id, aggregatetype, payload from event;`
	if s.deletesRows {
		sql += `delete from outboxevent`
	}
	conn := s.connect()
	s.stopWriter = s.repeatUntilStopped(10*time.Millisecond, func(ctx context.Context) error {
		_, err := conn.Exec(ctx, sql)
		return err
	})
	s.awaitTraffic()
}

func (s *routedShop) awaitTraffic() {
	s.Helper()
	least := s.count(`select count(*) from written`) + 30
	testenv.Eventually(s, "more events", func() bool { return s.count(`select count(*) from written`) >= least })
}

func (s *routedShop) readManualSQL(heading string) string {
	return manualSQL(s, "debezium.md", heading)[0]
}

// prepare creates the trigger and installs the relay. init must say these words.
func (s *routedShop) prepare(words string, given ...string) map[string]string {
	s.Helper()
	s.runScript(s.readManualSQL("### The same messages"))
	s.awaitTraffic()
	s.awaitRouterMessage(`select id::text from written order by n desc limit 1`)
	env := s.initializeSaying(words, append(given, "OUTBOX_NATS_URL="+s.nats.URL())...)
	s.migrateForOwnRole(env)
	return env
}

// awaitRouterMessage waits for the router's message of the event whose id a statement returns.
func (s *routedShop) awaitRouterMessage(sql string) {
	s.Helper()
	var id string
	s.must(s.sql.QueryRow(s.Context(), sql).Scan(&id))
	testenv.Eventually(s, "the router's message for "+id, func() bool {
		for _, m := range s.readStream("SHOP") {
			if m.Header.Get("Outbox-Position") == "" && s.decodeID(m) == id {
				return true
			}
		}
		if !s.router.Running() {
			s.Fatal("Debezium has ended")
		}
		return s.Failed()
	})
}

// retireRouter writes the last event, and cleans up once the router has published it.
func (s *routedShop) retireRouter() {
	s.Helper()
	s.awaitRouterMessage(s.readManualSQL("## Switch"))
	s.stopRouter()
	s.runScript(s.readManualSQL("## Clean up"))
}

func (s *routedShop) startRelay(env map[string]string) *testenv.Relay {
	s.Helper()
	r := s.relay(env)
	r.WaitLog("msg=streaming")
	return r
}

// goBack returns to the router under traffic, and ends when that has published every event.
func (s *routedShop) goBack(relay *testenv.Relay, env map[string]string) {
	s.Helper()
	s.awaitTraffic()
	s.command(env, "wait")
	if code := relay.Terminate(); code != 0 {
		s.Fatalf("the relay has ended with exit code %d", code)
	}
	s.awaitTraffic()
	slot := env["OUTBOX_SLOT"]
	s.runScript("set role " + slot + ";" + strings.Replace(s.readManualSQL("## Going back"), "outbox_relay", slot, 1))
	s.startRouter()
	env["OUTBOX_POSTGRES_URL"] = s.url
	s.command(env, "drop", slot)
	s.awaitTraffic()
	s.stopWriter()
	s.retireRouter()
}

func (s *routedShop) readStream(name string) (messages []*jetstream.RawStreamMsg) {
	s.Helper()
	stream, err := s.js.Stream(s.Context(), name)
	s.must(err)
	for i := range stream.CachedInfo().State.LastSeq {
		m, err := stream.GetMsg(s.Context(), i+1)
		s.must(err)
		messages = append(messages, m)
	}
	return messages
}

func (s *routedShop) decodeID(m *jetstream.RawStreamMsg) (id string) {
	s.Helper()
	s.must(json.Unmarshal([]byte(m.Header.Get("id")), &id))
	return id
}

// countRepeats requires that each written event is in SHOP as the router would send it, or in newStream. It counts the extra copies.
func (s *routedShop) countRepeats(newStream ...*jetstream.RawStreamMsg) (repeats int) {
	s.Helper()
	copies := map[string]int{}
	for _, m := range s.readStream("SHOP") {
		copies[s.decodeID(m)+m.Subject+string(m.Data)]++
		if m.Header.Get("Outbox-Position") != "" && m.Header.Get("__debezium.context.runId") != "" {
			s.Fatal("the relay sends Debezium's run id")
		}
	}
	for _, m := range newStream {
		copies[m.Header.Get("ce-id")]++
	}
	var id, kind string
	var content []byte
	rows, _ := s.sql.Query(s.Context(), `select id::text, kind, content from written`)
	events, err := pgx.ForEachRow(rows, []any{&id, &kind, &content}, func() error {
		n := copies[id+"outbox.event."+kind+encodeAsJSON(content)] + copies[id]
		if n == 0 {
			s.Errorf("event %s is lost, or its message has changed", id)
		}
		repeats += max(n-1, 0)
		return nil
	})
	s.must(err)
	s.Logf("%d events, %d repeats", events.RowsAffected(), repeats)
	return repeats
}

func encodeAsJSON(text []byte) string {
	if text == nil {
		return "null"
	}
	encoded, _ := json.Marshal(string(text))
	return string(encoded)
}

// The table is always empty, so only a slot can deliver its events.
func TestSwitchingFromDebeziumWithAPauseAndBack(t *testing.T) {
	s := setupRouted(t, jetstream.StreamConfig{Retention: jetstream.WorkQueuePolicy}, true)
	env := s.prepare("Debezium seems to publish this table")
	s.stopWriter()
	s.retireRouter()
	relay := s.startRelay(env)
	s.resumeWriter()
	relay.Kill()
	relay = s.startRelay(env)
	s.exec(`drop publication dbz_publication`)
	s.awaitTraffic()
	s.exec(`create publication dbz_publication for all tables`)
	s.goBack(relay, env)
	if repeats := s.countRepeats(); repeats > 0 {
		t.Errorf("%d events came twice", repeats)
	}
}

func TestSwitchingFromDebeziumWithoutAPauseAndBack(t *testing.T) {
	s := setupRouted(t, jetstream.StreamConfig{Storage: jetstream.MemoryStorage}, false)
	env := s.prepare(verdictSame, "OUTBOX_STREAM_MODE=any")
	before := s.count(`select count(*) from written`)
	relay := s.startRelay(env)
	s.command(env, "wait")
	s.awaitTraffic()
	s.retireRouter()
	overlap := s.count(`select count(*) from written`) - before
	s.goBack(relay, env)
	if repeats := s.countRepeats(); repeats == 0 || repeats > overlap {
		t.Errorf("%d events came twice, and %d were written while both ran", repeats, overlap)
	}
}

func TestSwitchingFromDebeziumToANewStream(t *testing.T) {
	s := setupRouted(t, jetstream.StreamConfig{}, false)
	env := s.initializeSaying("Debezium seems to publish this table")
	s.migrateForOwnRole(env)
	s.startRelay(env)
	s.awaitTraffic()
	s.retireRouter()
	s.awaitTraffic()
	s.stopWriter()
	s.command(env, "wait")
	if s.countRepeats(s.readStream("EVENTS")...) == 0 {
		t.Error("no decoded id equals a ce-id")
	}
}
