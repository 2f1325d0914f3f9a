package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/ops"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/test/testenv"
)

// runSideBySide runs subtests that mostly wait, all at once.
func runSideBySide(t *testing.T, tests map[string]func(*testing.T)) {
	var running sync.WaitGroup
	defer running.Wait()
	for name, test := range tests {
		running.Go(func() { t.Run(name, test) })
	}
}

// delay prepares a way to hold events up. It returns the variable that exposes a relay to it, and its switch.
type delay func(b *bundle) (variable string, set func(isOn bool))

// delayMessages returns a delay that holds each chosen message of Postgres for so long.
func delayMessages(each time.Duration, isChosen func(*testenv.WireLink, testenv.WireMessage) bool) delay {
	return func(b *bundle) (string, func(bool)) {
		var isOn atomic.Bool
		return "POSTGRES_URL=" + testenv.WireProxy(b, b.url, func(link *testenv.WireLink) {
			link.ToClient = func(m testenv.WireMessage) []testenv.WireMessage {
				began := time.Now()
				_ = wait.Until(b.Context(), 100*time.Millisecond, func() (bool, error) {
					return !isOn.Load() || !isChosen(link, m) || time.Since(began) > each, nil
				})
				return []testenv.WireMessage{m}
			}
		}), isOn.Store
	}
}

func isWALData(_ *testenv.WireLink, m testenv.WireMessage) bool {
	return m.Kind == 'd' && m.Body[0] == 'w'
}

func isFor(application string) func(*testenv.WireLink, testenv.WireMessage) bool {
	return func(link *testenv.WireLink, _ testenv.WireMessage) bool {
		return link.Parameters["application_name"] == application
	}
}

// delayNATS makes each round trip to NATS take 0.4 s.
func delayNATS(b *bundle) (string, func(bool)) {
	proxy := testenv.NewProxy(b, strings.TrimPrefix(b.nats.URL(), "nats://"))
	return "NATS_URL=nats://" + proxy.Addr(), func(isOn bool) {
		var latency time.Duration
		if isOn {
			latency = 200 * time.Millisecond
		}
		proxy.Delay(latency)
	}
}

// startSpare returns a bundle with the address of a second relay.
func (b *bundle) startSpare() *bundle {
	spare := *b
	spare.env = b.with()
	spare.serveMetrics()
	spare.start()
	spare.requireReady(spare.env["OUTBOX_HTTP_ADDR"], http.StatusOK, "standby")
	return &spare
}

func (b *bundle) listHolderProblems() []ops.Problem {
	var page struct {
		Problems []ops.Problem `json:"holder_problems"`
	}
	b.must(json.Unmarshal([]byte(b.fetchBody("/api/status")), &page))
	return page.Problems
}

// isRaised asks the metrics, which start no survey.
func (b *bundle) isRaised(k *problem.Kind) bool {
	time.Sleep(500 * time.Millisecond)
	return b.metric(fmt.Sprintf(`outbox_relay_problems{effect=%q,kind=%q}`, k.Effect, k.Name)) > 0
}

// manyEvents take minutes under each delay.
const manyEvents = 1000

func TestLatenessIsReportedWhateverItsCause(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "slow acks own")
	testenv.OneVersion(t)
	t.Parallel()
	tests := map[string]func(*testing.T){}
	for _, c := range []struct {
		name, modes, variables, says string
		delay                        delay
		commit                       func(*bundle, int) []string
	}{
		{"silent slot", "own any", "AFTER_PUBLISH=keep", "behind in WAL, so events may be late", delayMessages(time.Hour, isWALData), (*bundle).insert},
		{"slow slot", "own any", "AFTER_PUBLISH=keep", "late: the slot delivers slowly", delayMessages(400*time.Millisecond, isWALData), (*bundle).emitMany},
		{"slow acks", "own any", "AFTER_PUBLISH=keep MAX_INFLIGHT=1", "late: the relay waits for acks", delayNATS, (*bundle).insert},
		{"no aggregate id", "any", "AFTER_PUBLISH=delete", "late: events without an aggregate id go one per round trip", delayNATS, (*bundle).insert},
	} {
		for mode := range strings.FieldsSeq(c.modes) {
			tests[c.name+" "+mode] = func(t *testing.T) {
				b := stage{t, mode}.useMode(setupServed(t))
				b.env = b.with(strings.Fields(c.variables)...)
				exposure, setDelay := c.delay(b)
				s := scene{bundle: b, relay: b.streaming(exposure)}
				spare := b.startSpare()
				setDelay(true)
				ids := c.commit(b, manyEvents/2)
				testenv.EventuallyWithin(t, time.Minute, "the report", func() bool { return b.isRaised(problem.Late) })
				waiting := b.startCommand("wait")
				s.requireLateEverywhere(spare, c.says)

				setDelay(false)
				b.requireStream(ids) // until then, events really are late
				testenv.EventuallyWithin(t, time.Minute, "the end of the report", func() bool { return !b.isRaised(problem.Late) })
				requireEnd(t, waiting, 0)
				b.awaitStatusFromAfar("Nothing is wrong.")
				testenv.Eventually(t, "the end on the spare's page", func() bool { return len(spare.listHolderProblems()) == 0 })
				if lost := b.metric("outbox_relay_sessions_lost_total"); lost > 0 {
					t.Errorf("%v sessions have ended", lost)
				}
			}
		}
	}
	runSideBySide(t, tests)
}

// requireLateEverywhere also checks that no probe and no exit code has changed.
func (s scene) requireLateEverywhere(spare *bundle, says string) {
	s.Helper()
	s.requireShownByRelay(problem.Late)
	if said := s.awaitStatusFromAfar(says); !strings.HasPrefix(said, "LATE ") || strings.Contains(said, "Nothing is wrong") {
		s.Errorf("status says:\n%s", said)
	}
	if seconds := max(s.metric("outbox_relay_event_wait_seconds"), s.metric("outbox_relay_unread_wal_seconds")); seconds < 30 {
		s.Errorf("the metrics have %v s", seconds)
	}
	requireWords(s, strings.Join(strings.Fields(spare.runToEnd(0, "doctor")), " "), "warning late ")
	testenv.Eventually(s, "the report on the spare's page", func() bool { return indexOfKind(spare.listHolderProblems(), problem.Late) >= 0 })
	if probes := s.fetchBody("/readyz") + s.fetchBody("/healthz") + spare.fetchBody("/readyz?verbose"); probes != "streaming\nok\nstandby\n" {
		s.Errorf("the probes say:\n%s", probes)
	}
	if spare.isRaised(problem.Late) {
		s.Error("the spare's metrics have the holder's problem")
	}
}

// With OUTBOX_FOLLOW=rows, events also wait on two more connections. This table has no creation time.
func TestLatenessOfFollowedRows(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	hang := func(application, due, says string) func(*testing.T) {
		return func(t *testing.T) {
			g := setupScheduled(t)
			exposure, setDelay := delayMessages(time.Hour, isFor(application))(g.bundle)
			r := g.streaming(exposure)
			g.exec(`insert into box (id) values (1)`)
			g.runToEnd(0, "wait")
			setDelay(true)
			g.exec(`insert into box (id, due) values (2, ` + due + `)`)
			testenv.EventuallyWithin(t, time.Minute, "the report", func() bool { return g.isRaised(problem.Late) })
			r.WaitLog(says)
			setDelay(false)
			g.requireNothingWrong()
		}
	}
	runSideBySide(t, map[string]func(*testing.T){
		"rows":  hang("outbox-relay commits", "null", "late: the relay waits for Postgres"),
		"sweep": hang("outbox-relay sweep", "now() + '2 s'", "rows that are due may be late"),
	})
}

func setupScheduled(t *testing.T) guest {
	g := setupGuest(t, timedBox, "FOLLOW=rows", "COLUMN_DUE_AT=due", "COLUMN_PUBLISHED_AT=sent")
	g.serveMetrics()
	g.migrate()
	return g
}

func TestHealthyWaitsAreNotLate(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	// An absence shows only with time. This outlasts the limit, and the pause between two probes.
	requireNeverLate := func(b *bundle, r *testenv.Relay) (status string) {
		time.Sleep(40 * time.Second)
		if b.isRaised(problem.Late) || strings.Contains(r.Logs(), problem.Late.Message) {
			b.Error("the relay has reported late events")
		}
		return guest{bundle: b}.expect(0, "", "status", "HTTP_ADDR=")
	}
	runSideBySide(t, map[string]func(*testing.T){
		"idle database with an open transaction": func(t *testing.T) {
			b := setupAlone(t, nil)
			r := b.streaming()
			b.requireStatus("published", b.insert(1))
			b.exec(`select pg_switch_wal()`)
			b.holdOpen(`select pg_logical_emit_message(true, 'open', repeat('x', 20000))`) // it ends in a page that isn't flushed
			requireWords(t, requireNeverLate(b, r), "Nothing is wrong.")
		},
		"confirm delay, rows left out, and the application's clock": func(t *testing.T) {
			g := setupGuest(t, `create table box (id serial primary key, payload text default '', made timestamptz, sent timestamptz)`,
				"COLUMN_CREATED_AT=made", "COLUMN_PUBLISHED_AT=sent", "BACKFILL=false", "CONFIRM_DELAY=10m")
			g.serveMetrics()
			g.migrate()
			g.exec(`insert into box (made) values (now() - interval '1 day')`)
			r := g.streaming()
			g.exec(`insert into box (made) values (now() - interval '1 year'), (now() - interval '5 min'), (now() + interval '1 hour')`)
			g.requireStream([]string{"2", "3", "4"})
			requireWords(t, requireNeverLate(g.bundle, r), "Nothing is wrong.")
		},
		"scheduled row": func(t *testing.T) {
			g := setupScheduled(t)
			r := g.streaming()
			g.exec(`insert into box (id, due) values (1, now() + '1 day'), (2, now() + '33 s'), (3, now() - interval '1 day')`)
			requireNeverLate(g.bundle, r)
		},
		"parked row and locked row": func(t *testing.T) {
			b := setupAlone(t, nil)
			r := b.streaming()
			b.reject(1)
			whileFrozen(r, func() { b.holdOpen(`select from events where id = '` + b.insert(1)[0] + `' for update`) })
			requireWords(t, requireNeverLate(b, r), "parked", "locked")
		},
		"marks wait for the checkpoint's lock": func(t *testing.T) {
			b := setupAlone(t, nil)
			r := b.streaming()
			b.holdOpen(`select from outbox_relay_checkpoints for update`)
			b.requireStream(b.emitMany(1))
			requireWords(t, requireNeverLate(b, r), "is locked (row lock) by")
		},
	})
}

func TestAdvancingBulkIsShownAsThat(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	slowDown := func(bulk string) func(*testing.T) {
		return func(t *testing.T) {
			b := setupServed(t)
			exposure, setDelay := delayNATS(b)
			ids := b.insert(manyEvents)
			setDelay(bulk == "backfill")
			r := b.start(exposure, "MAX_INFLIGHT=2")
			if bulk == "replay" {
				b.requireStatus("published", ids)
				setDelay(true)
				b.startCommand("replay", "--aggregate-type", "order", "--yes")
			}
			b.requireReady(b.env["OUTBOX_HTTP_ADDR"], http.StatusOK, "")
			b.insert(1)
			testenv.Eventually(t, "the report", func() bool { return b.isRaised(problem.BulkUnderWay) })
			b.awaitStatusFromAfar("a " + bulk + " is advancing")
			setDelay(false)
			b.requireNothingWrong()
			if strings.Contains(r.Logs(), problem.Late.Message) {
				t.Error("the relay has reported late events")
			}
		}
	}
	runSideBySide(t, map[string]func(*testing.T){"backfill": slowDown("backfill"), "replay": slowDown("replay")})
}

func TestRestartIsNoAllClear(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupServed(t)
	b.publishAndStop(func() {})
	b.emitMany(1)
	exposure, setDelay := delayMessages(time.Hour, isWALData)(b)
	setDelay(true)
	b.streaming(exposure)
	if said := b.runToEnd(0, "status"); strings.Contains(said, "Nothing is wrong") || !strings.Contains(said, " late") {
		t.Errorf("status says:\n%s", said)
	}
	setDelay(false)
	b.requireNothingWrong()
}
