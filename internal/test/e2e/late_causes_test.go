package e2e

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/problem"
	"outbox-relay/internal/test/testenv"
)

// The relay's role can see the process of another role's transaction, but not its age.
func TestTransactionThatHoldsWALIsNamed(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupAlone(t, map[string]string{"max_slot_wal_keep_size": "48MB"})
	r := b.streaming()
	b.holdOpen(`select pg_logical_emit_message(true, 'open', '')`)
	process := "process " + b.text(`select pid::text from pg_stat_activity where state = 'idle in transaction' and backend_xid is not null`)
	for range 3 {
		b.exec(`select pg_logical_emit_message(true, 'filler', ''), pg_switch_wal()`)
	}
	b.runToEnd(0, "wait")
	requireWords(t, b.awaitStatusFromAfar(process), "open for", "pg_terminate_backend")
	testenv.Eventually(t, "the process on the page", func() bool { return strings.Contains(b.fetchBody("/api/status"), process) })
	requireWords(t, b.fetchBody("/api/status"), "pg_read_all_stats")
	r.WaitLog(problem.SlotAtRisk.Message)
}

func TestSpillExplainsLateness(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupAlone(t, map[string]string{"logical_decoding_work_mem": "64kB"})
	exposure, setDelay := delayMessages(time.Hour, isWALData)(b) // it stands for the minutes that a really large transaction takes
	r := b.streaming(exposure)
	setDelay(true)
	b.exec(`create table other as select repeat('x', 1000) from generate_series(1, 5000)`)
	b.insert(1)
	r.WaitLog("a large transaction")
	requireWords(t, r.Logs(), "the decoding would begin again", "logical_decoding_work_mem=1GB", "1 GB of memory")
}

func TestClusterLosesOneServerAfterTheOther(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b, nodes := setupCluster(t)
	b.env = b.with("STREAM_MODE=any", "STREAM_REPLICAS=")
	testenv.Eventually(t, "the stream", func() bool {
		_, err := b.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.>"}, Replicas: 3})
		return err == nil
	})
	r := b.streaming()
	spare := b.startSpare()
	b.requireStatus("published", b.insert(1))
	nodes[2].Kill()
	testenv.Eventually(t, "the offline replica", func() bool { return b.isRaised(problem.ReplicaOffline) })
	r.WaitLog("on server node3")

	nodes[1].Kill()
	ids := b.insert(3)
	b.requireReady(b.env["OUTBOX_HTTP_ADDR"], http.StatusServiceUnavailable, "none of the relay's streams answers")
	testenv.Eventually(t, "the outage on the spare's page", func() bool { return indexOfKind(spare.listHolderProblems(), problem.Interrupted) >= 0 })
	if said := b.runToEnd(0, "status"); !strings.HasPrefix(said, "BLOCKED") || strings.Contains(said, "relay park") {
		t.Errorf("status says:\n%s", said)
	}
	nodes[1].Start()
	b.requireStatus("published", ids)
}

func TestLastReasonForAFailedConnectionIsReported(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	boardCase{}.runInEachMode(t, func(t stage) {
		b := t.useMode(setupServed(t.T))
		b.nats.RestartWith(func(o *server.Options) { o.MaxConn = -1 })
		r := b.start()
		address := b.env["OUTBOX_HTTP_ADDR"]
		b.requireReady(address, http.StatusServiceUnavailable, "maximum connections")
		b.nats.RestartWith(func(o *server.Options) { o.MaxConn = 100 })
		r.WaitLog("msg=streaming")
		b.nats.Stop()
		b.requireReady(address, http.StatusServiceUnavailable, "connection refused")
		b.nats.RestartWith(func(o *server.Options) { o.MaxConn = -1 })
		b.requireReady(address, http.StatusServiceUnavailable, "maximum connections")
		r.WaitLog("can't connect to NATS again")
	})
}

func TestOwnStreamPassesAnEventParkedByHand(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "a work queue has no room for a large event")
	testenv.OneVersion(t)
	t.Parallel()
	const insert = `insert into events (aggregate_type, aggregate_id, event_type, payload) values ('a', $1, 'c', '{}') returning id`
	deny := func(crashes bool, variable string) func(*testing.T) {
		return func(t *testing.T) {
			b := setupServed(t)
			b.env = b.with("SUBJECT=events.{aggregate_id>}", variable)
			b.runToEnd(0, "migrate")
			r := b.startCommand("run") // as the NATS user that may publish only on subjects of three tokens
			r.WaitLog("msg=streaming")
			first := b.text(insert, "a.b")
			denied := b.text(insert, "a.b.c")
			last := b.text(insert, "a.b")
			b.requireReady(b.env["OUTBOX_HTTP_ADDR"], http.StatusServiceUnavailable, fmt.Sprintf("`outbox-relay park %s`", denied))
			if crashes {
				r.Kill()
				b.startCommand("run")
			}
			b.runToEnd(0, "park", denied)
			b.runToEnd(0, "wait")
			b.requireStream([]string{first, last})
			b.requireStatus("failed", []string{denied})
		}
	}
	runSideBySide(t, map[string]func(*testing.T){
		"denied, with keep":     deny(false, "AFTER_PUBLISH=keep"),
		"denied, with rows":     deny(false, "FOLLOW=rows"),
		"denied, after a crash": deny(true, "AFTER_PUBLISH=delete"),
		"a work queue has no room for a large event": func(t *testing.T) {
			b := setupServed(t)
			b.declareStream(jetstream.StreamConfig{Subjects: []string{"events.*.*"}, Retention: jetstream.WorkQueuePolicy,
				Discard: jetstream.DiscardNew, MaxBytes: 100_000})
			r := b.streaming()
			first := b.text(insert, "x")
			large := b.text(`insert into events (aggregate_type, event_type, payload) values ('a', 'c', to_jsonb(repeat('x', 500000))) returning id`)
			last := b.text(insert, "x")
			r.WaitLog("publishing is interrupted")
			b.runToEnd(0, "park", large)
			b.requireStream([]string{first, last})
		},
	})
}

func TestDoctorFindsRowsWithoutAggregateID(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupFresh(t)
	b.useAnyStream(jetstream.StreamConfig{})
	b.insert(100)
	requireWords(t, strings.Join(strings.Fields(b.runToEnd(0, "doctor")), " "), "warning aggregate_id most of the newest rows", "fill in the aggregate id")
	b.exec(`alter table events disable trigger check_outbox_update; update events set aggregate_id = id`)
	if said := b.runToEnd(0, "doctor"); strings.Contains(said, "warning  aggregate_id") {
		t.Errorf("doctor says:\n%s", said)
	}
}

// The new variable changes the ids of the messages, so JetStream would drop no repeat.
func TestAdviceForAggregateIDsRepeatsNothing(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "inserts")
	t.Parallel()
	follow := func(isBackfill bool, variables ...string) func(*testing.T) {
		return func(t *testing.T) {
			g := stage{t, "any"}.setupGuest(variables...)
			g.env = g.with("SHUTDOWN_GRACE=30s")
			if !isBackfill {
				g.publishAndStop(func() {})
			}
			var ids []string
			g.must(g.sql.QueryRow(t.Context(), `with new as (insert into box (n) select generate_series(1, 300) returning id)
				select array_agg(id::text) from new`).Scan(&ids))
			exposure, setDelay := delayNATS(g.bundle)
			setDelay(true)
			r := g.start(exposure)
			testenv.Eventually(t, "the first events", func() bool { return g.last() > 1 })
			r.Terminate()
			requireWords(t, r.Logs(), "msg=stopped ")
			g.env = g.with("COLUMN_AGGREGATE_ID=id")
			g.streaming()
			g.runToEnd(0, "wait")
			var stored []string
			for _, m := range g.messages() {
				stored = append(stored, m.id)
			}
			slices.Sort(stored)
			slices.Sort(ids)
			if difference := firstDifference(stored, ids); difference != "" {
				t.Error(difference)
			}
		}
	}
	runSideBySide(t, map[string]func(*testing.T){"inserts": follow(false), "rows": follow(false, "FOLLOW=rows"), "backfill": follow(true)})
}
