package examples

import (
	"bytes"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

const (
	verdictSame    = "Verdict: consumers get the same"
	verdictNoticed = "Verdict: consumers will notice"
)

// library is a shop whose writers, poller and consumer use a public outbox library.
type library struct {
	*shop
	program  []string
	consumer *testenv.Process
	poller   *testenv.Process
	writers  []*testenv.Process
}

func (l *library) startPart(name string) *testenv.Process {
	l.Helper()
	return l.startProgram(append(slices.Clone(l.program), name), nil)
}

// open starts all parts, and waits until events flow.
func (l *library) open(table string) {
	l.Helper()
	l.consumer = l.startPart("consume")
	l.consumer.WaitLog("consuming")
	l.poller = l.startPart("forward")
	testenv.Eventually(l, "the outbox", func() bool { return l.count(`select count(to_regclass($1))`, table) == 1 })
	l.startWriters()
}

func (l *library) startWriters() {
	l.Helper()
	l.writers = []*testenv.Process{l.startPart("write"), l.startPart("write")}
	l.awaitMore(100, "received")
}

// drain stops the writers, and waits until the consumer has every event.
func (l *library) drain() {
	l.Helper()
	for _, writer := range l.writers {
		if code := writer.Terminate(); code != 0 {
			l.Errorf("a writer has ended with exit code %d", code)
		}
	}
	const missing = `select count(*) from (select event_id from orders except select event_id from received) as missing`
	testenv.Eventually(l, "the consumer to get every event", func() bool { return l.count(missing) == 0 || !l.consumer.Running() })
	l.require(0, missing)
}

func (l *library) awaitMore(rows int, table string) {
	l.Helper()
	least := l.count(`select count(*) from `+table) + rows
	testenv.Eventually(l, "more rows in "+table, func() bool {
		if !l.consumer.Running() {
			l.Fatal("the consumer has ended")
		}
		return l.count(`select count(*) from `+table) >= least
	})
}

// stopPoller lets rows gather that only the relay can send.
func (l *library) stopPoller() {
	l.Helper()
	l.poller.Terminate()
	l.awaitMore(100, "orders")
}

// requireEveryEvent starts the relay under load, and then compares what the consumer has received with the orders.
func (l *library) requireEveryEvent(env map[string]string) {
	l.Helper()
	l.relay(env).WaitLog("msg=streaming")
	l.awaitMore(300, "orders")
	l.drain()
	l.require(0, `select count(*) from (table received except select event_id, id::text, format('{"order":%s,"product":"café"}', id) from orders) as wrong`)
	l.Logf("%d orders, %d messages", l.count(`select count(*) from orders`), l.count(`select count(*) from received`))
}

// install takes steps 3 and 4 of the manual, with only the two URLs. It returns the variables of a relay with a role of its own.
func (s *shop) install() map[string]string {
	s.Helper()
	env := s.initializeSaying(verdictSame, "OUTBOX_NATS_URL="+s.nats.URL())
	s.migrateForOwnRole(env)
	return env
}

// migrateForOwnRole runs migrate and doctor, and changes env so that the relay has a role of its own.
func (s *shop) migrateForOwnRole(env map[string]string) {
	s.Helper()
	role := env["OUTBOX_SLOT"]
	s.exec(`create role ` + role + ` login replication`)
	s.command(env, "migrate", "--grant-relay", role)
	address, err := url.Parse(s.url)
	s.must(err)
	address.User = url.User(role)
	env["OUTBOX_POSTGRES_URL"] = address.String()
	s.command(env, "doctor")
}

// runScript runs SQL with psql, and again after a lock timeout, as the manual says.
func (s *shop) runScript(script string, args ...string) {
	s.Helper()
	testenv.Eventually(s, "the script to get its locks", func() bool {
		cmd := exec.CommandContext(s.Context(), testenv.Program(s, "psql"), append([]string{"-X", "-v", "ON_ERROR_STOP=1", "-d", s.url}, args...)...)
		cmd.Stdin = strings.NewReader(script)
		out, err := cmd.CombinedOutput()
		if err != nil && !bytes.Contains(out, []byte("lock timeout")) {
			s.Fatalf("psql: %v\n%s", err, out)
		}
		return err == nil
	})
}

func (s *shop) readExample(path string) string {
	s.Helper()
	text, err := os.ReadFile(filepath.Join(folder, path))
	s.must(err)
	return string(text)
}

// Watermill keeps a cursor, and its rows have the message in an envelope.
func TestSwitchingFromWatermill(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	l := &library{shop: setupWithoutOutbox(t), program: []string{build(t, "watermill")}}
	l.open("watermill_outbox")
	l.initializeSaying("stop the writers", "OUTBOX_NATS_URL="+l.nats.URL())
	l.initializeSaying(verdictNoticed, "OUTBOX_NATS_URL="+l.nats.URL(), "OUTBOX_SUBJECT=orders")
	l.runScript(l.readExample("watermill/prepare.sql"))
	// These messages don't have their row's id, so init looks for them among the newest 1,000 rows. The forwarder can be further behind.
	l.drain()
	env := l.initializeSaying(verdictSame, "OUTBOX_NATS_URL="+l.nats.URL())
	l.startWriters()
	l.migrateForOwnRole(env)
	l.stopPoller()
	l.runScript(l.readExample("watermill/handover.sql"))
	l.requireEveryEvent(env)
	const batch = 100 // that the forwarder can have sent without moving its cursor
	if repeats := l.count(`select count(*) - count(distinct event_id) from received`); repeats > batch {
		t.Errorf("%d events came again", repeats)
	}
}

// This poller marks its rows, and sends each as a structured CloudEvent.
func TestSwitchingFromPgTransactionalOutbox(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	l := &library{shop: setupWithoutOutbox(t)}
	command := l.node("pg-transactional-outbox", "shop")
	l.program = []string{command.Path, command.Args[1]}
	if code := l.startPart("setup").Wait(patience); code != 0 {
		t.Fatalf("setup: exit code %d", code)
	}
	l.open("outbox")
	env := l.install()
	l.stopPoller()
	l.requireEveryEvent(env)
	l.require(0, `select count(*) - count(distinct event_id) from received`)
}
