package e2e

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
	"outbox-relay/internal/test/testenv/pgserver/child"
)

// patroniLimit bounds each step of Patroni, which starts and restarts servers.
const patroniLimit = 3 * time.Minute

// patroniNode is one of two members, which keep their shared state by Raft.
type patroniNode struct {
	name                string
	postgres, api, raft string // addresses
}

const patroniConfig = `
scope: test
name: {name}
restapi: {listen: '{api}', connect_address: '{api}'}
raft: {self_addr: '{raft}', partner_addrs: ['{partner}'], data_dir: raft}
watchdog: {mode: 'off'}
bootstrap:
  initdb: [no-sync, {auth: trust}, {encoding: UTF8}, {locale: C}]
  dcs:
    loop_wait: 1
    ttl: 130
    retry_timeout: 60
    ignore_slots: [{name: outbox_relay, type: logical}]
    postgresql: {parameters: {wal_level: logical, hot_standby_feedback: 'on', wal_receiver_status_interval: 1}}
postgresql:
  listen: '{postgres}'
  connect_address: '{postgres}'
  bin_dir: '{bin}'
  data_dir: '{dir}/data'
  pgpass: '{dir}/pgpass'
  basebackup: [no-sync, {checkpoint: fast}]
  authentication: {superuser: {username: postgres}, replication: {username: replicator}}
  parameters: {unix_socket_directories: '{dir}', fsync: 'off', shared_buffers: 16MB}
`

func newPatroniNode(t testing.TB, name string) patroniNode {
	address := func() string { return fmt.Sprintf("127.0.0.1:%d", testenv.FreePort(t)) }
	return patroniNode{name, address(), address(), address()}
}

func (n patroniNode) start(t testing.TB, partner patroniNode) {
	must := (&bundle{TB: t}).must
	installation, err := pgserver.Find(t.Context(), pgserver.Options{Major: 15}) // the newest that Debian's Patroni supports
	must(err)
	dir, err := os.MkdirTemp("/tmp", "patroni") // the user nobody can't enter t.TempDir
	must(err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	config := strings.NewReplacer("{name}", n.name, "{api}", n.api, "{raft}", n.raft, "{partner}", partner.raft,
		"{postgres}", n.postgres, "{bin}", installation.Bin, "{dir}", dir).Replace(patroniConfig)
	must(os.WriteFile(filepath.Join(dir, "patroni.yml"), []byte(config), 0o644))

	const nobody = 65534
	must(os.Chown(dir, nobody, nobody))
	var log child.Log
	cmd := exec.Command(testenv.Program(t, "patroni"), "patroni.yml")
	cmd.Dir = dir
	cmd.Env = []string{"PATH=/usr/bin:/bin", "HOME=" + dir}
	cmd.Stdout = &log
	cmd.Stderr = &log
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	process, err := child.Start(cmd, syscall.SIGTERM)
	must(err)
	t.Cleanup(func() {
		_ = process.Signal(syscall.SIGKILL) // without its partner, it would wait for Raft
		testenv.Eventually(t, "Patroni's server to end", func() bool {
			var postmaster int
			text, _ := os.ReadFile(filepath.Join(dir, "data", "postmaster.pid"))
			if _, err := fmt.Sscan(string(text), &postmaster); err == nil && postmaster > 0 {
				_ = syscall.Kill(postmaster, syscall.SIGQUIT)
			}
			return !process.Running()
		})
		text, _ := log.Read()
		if t.Failed() {
			t.Logf("output of Patroni %s:\n%s", n.name, text)
		}
	})
}

// call reports whether the node's API answers a request with success.
func (n patroniNode) call(ctx context.Context, method, path, body string) bool {
	request, _ := http.NewRequestWithContext(ctx, method, "http://"+n.api+path, strings.NewReader(body))
	response, err := http.DefaultClient.Do(request)
	return err == nil && response.Body.Close() == nil && response.StatusCode == http.StatusOK
}

// query returns a text over a new connection, and the empty text after an error.
func (n patroniNode) query(ctx context.Context, sql string) string {
	conn, err := pgx.Connect(ctx, "postgres://postgres@"+n.postgres+"/postgres?sslmode=disable")
	if err != nil {
		return ""
	}
	defer func() { _ = conn.Close(ctx) }()
	text, err := postgres.Value[string](ctx, conn, sql)
	if err != nil {
		return ""
	}
	return text
}

// patroniCluster is a bundle on two members.
type patroniCluster struct {
	*bundle
	leader, standby patroniNode
}

// setupPatroni follows docs/operating.md up to a running relay with a permanent slot. It returns the ids of some events.
func setupPatroni(tb testing.TB) (*patroniCluster, *testenv.Relay, []string) {
	ctx := tb.Context()
	leader := newPatroniNode(tb, "a")
	standby := newPatroniNode(tb, "b")
	leader.start(tb, standby)
	standby.start(tb, leader)
	testenv.EventuallyWithin(tb, patroniLimit, "a leader and a standby", func() bool {
		leader, standby = standby, leader
		return leader.call(ctx, "GET", "/primary", "") && standby.call(ctx, "GET", "/replica", "")
	})
	url := "postgres://postgres@" + leader.postgres + "," + standby.postgres + "/postgres?sslmode=disable&target_session_attrs=primary"
	c := &patroniCluster{setupDatabase(tb, nil, url, testenv.NATSOptions{}), leader, standby}
	c.env = c.with("SLOT=outbox_relay", "TABLE=events", noWindow)
	c.migrate()
	r := c.streaming()
	ids := c.emitMany(3)
	c.awaitPatroni("the new configuration", func() bool {
		return leader.call(ctx, "PATCH", "/config", `{"ignore_slots": null, "slots": {"outbox_relay": {"type": "logical", "database": "postgres", "plugin": "pgoutput"}}}`)
	})
	c.awaitStandbySlot()
	return c, r, ids
}

func (c *patroniCluster) awaitPatroni(what string, holds func() bool) {
	c.Helper()
	testenv.EventuallyWithin(c, patroniLimit, what, holds)
}

func (c *patroniCluster) awaitStandbySlot() {
	c.awaitPatroni("the slot on the standby", func() bool {
		return c.standby.query(c.Context(), `select slot_name::text from pg_replication_slots where slot_name = 'outbox_relay'`) != ""
	})
}

// switchOver returns as soon as the standby accepts writes, which is before Patroni answers the request.
func (c *patroniCluster) switchOver() {
	ctx, cancel := context.WithCancel(c.Context())
	var requesting sync.WaitGroup
	defer requesting.Wait()
	defer cancel()
	from := c.leader
	to := c.standby
	requesting.Go(func() {
		_ = wait.Until(ctx, 200*time.Millisecond, func() (bool, error) {
			return from.call(ctx, "POST", "/switchover", fmt.Sprintf(`{"leader": %q, "candidate": %q}`, from.name, to.name)), nil
		})
	})
	c.awaitPatroni("the promotion", func() bool { return to.query(ctx, `select pg_is_in_recovery()::text`) == "false" })
	c.sql = c.connect()
	c.leader = to
	c.standby = from
}

// With the permanent slot of docs/operating.md, a switchover loses no emitted event, even if no relay has read it.
func TestPatroniSwitchover(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	c, r, ids := setupPatroni(t)
	ids = append(ids, c.emitMany(3)...) // the copy of the slot may deliver these again
	c.requireStream(ids)
	requireLeaves(t, r)
	ids = append(ids, c.emitMany(3)...)
	c.switchOver()
	ids = append(ids, c.emitMany(3)...)
	c.start()
	c.awaitPatroni("all events", func() bool { return c.last() >= uint64(len(ids)) })
	c.requireStream(ids)
}

// BenchmarkSwitchover measures the time from a promotion until a new event is stored and recorded. Writers insert
// until the old primary shuts down.
func BenchmarkSwitchover(b *testing.B) {
	testenv.Full(b)
	c, _, emitted := setupPatroni(b)
	var pauses []float64
	for b.Loop() {
		c.awaitStandbySlot()
		writers := c.write(1)
		writers.await(1000)
		c.switchOver()
		promoted := time.Now()
		writers.abandon()
		c.requireStatus("published", c.insert(1))
		pauses = append(pauses, time.Since(promoted).Seconds())
		if events := c.count(`select count(*) from events`) + len(emitted); c.last() != uint64(events) {
			b.Fatalf("%d messages for %d events", c.last(), events)
		}
	}
	slices.Sort(pauses)
	b.ReportMetric(pauses[len(pauses)/2], "s-median")
	b.ReportMetric(slices.Max(pauses), "s-longest")
}
