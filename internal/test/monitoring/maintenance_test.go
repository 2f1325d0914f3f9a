package monitoring

import (
	"context"
	"fmt"
	"io"
	"maps"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
)

// The times that the rules get to see.
const (
	briefly = time.Minute
	forLong = 15 * time.Minute
)

// production has two relays of one outbox, and the history of their metrics.
type production struct {
	*testing.T
	cluster *pgserver.Cluster
	nats    *testenv.NATSServer
	env     map[string]string
	relays  map[string]*servedRelay
	history timeline
}

type servedRelay struct {
	*testenv.Relay
	addr string
}

func newProduction(t *testing.T) *production {
	p := &production{T: t, cluster: testenv.OwnPostgres(t, nil), nats: testenv.NATS(t, testenv.NATSOptions{}), relays: map[string]*servedRelay{}}
	p.env = map[string]string{"OUTBOX_POSTGRES_URL": testenv.InhabitedDatabase(t, p.cluster), "OUTBOX_NATS_URL": p.nats.URL()}
	p.run("migrate")
	return p
}

// start starts a relay, and waits for its state.
func (p *production) start(name, state string) {
	env := maps.Clone(p.env)
	env["OUTBOX_HTTP_ADDR"] = fmt.Sprintf("127.0.0.1:%d", testenv.FreePort(p))
	p.relays[name] = &servedRelay{testenv.StartRelay(p, env), env["OUTBOX_HTTP_ADDR"]}
	p.relays[name].WaitLog(map[string]string{"streaming": "msg=streaming", "standby": "standing by"}[state])
}

func (p *production) run(command string) {
	p.Helper()
	if process := testenv.StartRelay(p, p.env, command); process.Wait(2*time.Minute) != 0 {
		p.Fatalf("%s fails:\n%s", command, process.Logs())
	}
}

// exec runs statements on a new connection, and returns that.
func (p *production) exec(sql string) *pgx.Conn {
	p.Helper()
	conn, err := pgx.Connect(p.Context(), p.env["OUTBOX_POSTGRES_URL"])
	must(p, err)
	p.Cleanup(func() { _ = conn.Close(context.Background()) })
	_, err = conn.Exec(p.Context(), sql)
	must(p, err)
	return conn
}

const insertEvent = `insert into events (aggregate_type, event_type, payload) values ('order', 'placed', to_jsonb(repeat('x', 200000)))`

func (p *production) publish() {
	p.exec(insertEvent)
	p.run("wait")
}

// scrape fails the test if a relay's liveness fails.
func (p *production) scrape() targets {
	p.Helper()
	state := targets{}
	for name, r := range p.relays {
		state[name] = nil
		if !r.Running() {
			continue
		}
		get(p, "http://"+r.addr+"/healthz")
		state[name] = scraped{}
		for line := range strings.Lines(get(p, "http://"+r.addr+"/metrics")) {
			if strings.HasPrefix(line, "outbox_relay_") && !strings.Contains(line, "_bucket{") || strings.HasPrefix(line, "process_start_time") {
				space := strings.LastIndexByte(line, ' ')
				state[name][line[:space]] = strings.TrimSpace(line[space:])
			}
		}
	}
	return state
}

// record adds the present metrics to the history, as if they stayed for so long.
func (p *production) record(d time.Duration) { p.history = p.history.hold(d, p.scrape()) }

// awaitProblem waits until one of the relays has a problem of this kind.
func (p *production) awaitProblem(effect, kind string) {
	p.Helper()
	testenv.Eventually(p, kind, func() bool {
		for _, metrics := range p.scrape() {
			if metrics[fmt.Sprintf(`outbox_relay_problems{effect=%q,kind=%q}`, effect, kind)] == "1" {
				return true
			}
		}
		return false
	})
}

// outlastLimits probes the relays for longer than a stall, a survey or a late event takes to show.
func (p *production) outlastLimits() {
	for range 65 {
		time.Sleep(time.Second)
		p.scrape()
	}
}

// recordRecovery ends a step of the maintenance.
func (p *production) recordRecovery() {
	p.publish()
	p.record(5 * time.Minute)
}

// restartByTurns needs a as the active relay, and leaves it as that.
func (p *production) restartByTurns() {
	for _, name := range []string{"a", "b"} {
		p.relays[name].Terminate()
		p.record(briefly)
		p.publish()
		p.start(name, "standby")
		p.record(briefly)
	}
	p.recordRecovery()
}

// beginDump returns once pg_dump has its locks and its snapshot. It can't finish before somebody reads its output.
func (p *production) beginDump() (finish func()) {
	dump := exec.CommandContext(p.Context(), testenv.PostgresProgram(p, p.cluster, "pg_dump"), p.env["OUTBOX_POSTGRES_URL"])
	output, err := dump.StdoutPipe()
	must(p, err)
	must(p, dump.Start())
	_, err = output.Read(make([]byte, 1))
	must(p, err)
	return func() {
		_, err := io.Copy(io.Discard, output)
		must(p, err)
		must(p, dump.Wait())
	}
}

// buildIndex lets the index get its lock between an event and its mark.
func (p *production) buildIndex() {
	p.relays["a"].Freeze()
	p.exec(insertEvent)
	builder := p.exec(`begin; create index on events (event_type)`)
	p.relays["a"].Thaw()
	p.outlastLimits()
	p.record(forLong)
	_, err := builder.Exec(p.Context(), `commit`)
	must(p, err)
	p.recordRecovery()
}

func (p *production) restartServers() {
	p.nats.Stop()
	p.exec(insertEvent)
	p.awaitProblem("blocks_all", "interrupted")
	p.record(briefly)
	p.nats.Restart()
	p.recordRecovery()

	// The spare notices the restart only at its next look at the slot. Until then, it shows its old state.
	countReturns := func() int {
		return strings.Count(p.relays["a"].Logs()+p.relays["b"].Logs(), "no longer retrying: another relay holds the slot")
	}
	returns := countReturns()
	must(p, p.cluster.Stop(p.Context(), pgserver.Fast))
	p.awaitProblem("blocks_all", "session_failed")
	p.record(briefly)
	must(p, p.cluster.Restart(p.Context()))
	p.publish()
	testenv.Eventually(p, "a spare", func() bool {
		const standby = `outbox_relay_state{state="standby"}`
		if countReturns() == returns {
			return false
		}
		state := p.scrape()
		return state["a"][standby] != state["b"][standby]
	})
	p.recordRecovery()
}

func TestMaintenancePagesNobody(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	// This healthy outbox has the same job, slot and stream.
	neighbour := newProduction(t)
	neighbour.start("c", "streaming")
	p := newProduction(t)
	p.relays["c"] = neighbour.relays["c"]
	p.start("a", "streaming")
	p.start("b", "standby")
	p.recordRecovery()

	p.buildIndex()

	p.env["OUTBOX_TABLE"] = "events,tenant_*"
	p.restartByTurns()

	p.relays["b"].Terminate()
	p.publish()
	p.record(forLong)
	p.start("b", "standby")

	finishDump := p.beginDump()
	p.publish()
	p.outlastLimits()
	p.record(forLong)
	finishDump()

	p.exec(insertEvent)
	p.exec(`vacuum full`)
	p.record(briefly)
	p.recordRecovery()

	p.env["OUTBOX_TABLE"] = "events,tenant_1"
	p.run("migrate")
	testenv.Eventually(t, "the table", func() bool { return strings.Contains(p.relays["a"].Logs()+p.relays["b"].Logs(), "table joined") })
	p.record(briefly)
	p.recordRecovery()

	p.restartServers()
	cases := p.history.describe("maintenance") + expectPages(p.history.end())

	healthy := timeline{p.scrape()}
	p.nats.Stop()
	p.exec(insertEvent)
	p.awaitProblem("delays_table", "late")
	outage := healthy.hold(forLong, p.scrape())
	cases += outage.describe("NATS stays down") + expectPages(outage.end(), "NoProgress")

	p.relays["a"].Kill()
	p.relays["b"].Kill()
	outage = healthy.hold(forLong, p.scrape())
	testRules(t, everyScrape+cases+outage.describe("both relays stay down")+expectPages(outage.end(), "Down"))
}
