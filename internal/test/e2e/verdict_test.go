package e2e

import (
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/problem"
	"outbox-relay/internal/test/testenv"
)

// awaitStatusFromAfar waits until status has a text without asking the relay, and returns its output in one line.
func (b *bundle) awaitStatusFromAfar(text string) (said string) {
	b.Helper()
	testenv.Eventually(b, text+" in status", func() bool {
		said = strings.Join(strings.Fields(guest{bundle: b}.expect(0, "", "status", "HTTP_ADDR=")), " ")
		return strings.Contains(said, text)
	})
	return said
}

// loseStreamAndAdopt returns a running relay whose stream has lost three events.
func (b *bundle) loseStreamAndAdopt() *testenv.Relay {
	b.Helper()
	r := b.streaming()
	b.insert(3)
	b.runToEnd(0, "wait")
	requireLeaves(b, r)
	b.must(b.js.DeleteStream(b.Context(), "EVENTS"))
	b.followAdopt(b.awaitStatusFromAfar("BLOCKED stream EVENTS does not exist"), "NATS_USER=", "NATS_PASSWORD=")
	return b.streaming()
}

func setupVerdict(t *testing.T, options testenv.NATSOptions) *bundle {
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFreshOn(t, testenv.Postgres(t), options)
	b.serveMetrics()
	return b
}

func TestLostEventsWithoutRowsCanBeAccepted(t *testing.T) {
	testenv.CI(t)
	b := setupVerdict(t, testenv.NATSOptions{})
	b.env = b.with("AFTER_PUBLISH=delete")
	b.loseStreamAndAdopt()
	b.runToEnd(1, "verify", "--repair", "--yes")
	requireWords(t, b.awaitStatusFromAfar("lost messages 1 to 3"), "verify --accept-gaps")
	b.runToEnd(0, "verify", "--accept-gaps", "--yes")
	b.requireNothingWrong()
}

func TestLaterBackfillReportsTheRowsLeftOut(t *testing.T) {
	testenv.Full(t)
	g := setupTextbook(t, `insert into box default values`, "AFTER_PUBLISH=delete")
	g.migrate()
	r := g.streaming("AFTER_PUBLISH=keep", "BACKFILL=false")
	g.requireNothingWrong() // the commands' variables don't count
	requireLeaves(t, r)
	r = g.streaming("AFTER_PUBLISH=keep", "BACKFILL=true")
	r.WaitLog("pending rows from before the slot are not published")
	g.awaitStatusFromAfar("an earlier start has left out")
	g.expect(0, "", "verify --accept-gaps --yes", "AFTER_PUBLISH=keep")
	g.requireNothingWrong()
	requireLeaves(t, r)
	g.streaming("BACKFILL=true")
	said := g.expect(1, "an earlier start has left out", "wait")
	g.env = g.with(g.asOwner())
	g.pasteCommand(said, "replay")
	g.requireNothingWrong()
}

func TestFullServerFailsDoctorOnAnyMachine(t *testing.T) {
	testenv.Full(t)
	b := setupVerdict(t, testenv.NATSOptions{Edit: func(o *server.Options) {
		o.JetStreamMaxStore = 1 << 20
		o.JetStreamMaxMemory = 1 << 20
	}})
	r := b.streaming()
	b.insert(4000)
	requireWords(t, b.awaitStatusFromAfar("-> raise the server's storage limit"), "BLOCKED publishing")
	guest{bundle: b}.expect(1, "interrupted", "doctor", "HTTP_ADDR=")
	waiting := b.startCommand("wait")
	waiting.WaitLog("got nowhere")
	if strings.Count(waiting.Logs(), "max_file_store") != 1 {
		t.Errorf("wait says:\n%s", waiting.Logs())
	}
	r.Kill()
	b.awaitStatusFromAfar("BLOCKED no relay")
	b.env = b.with("STREAM_MODE=any")
	b.streaming()
	requireWords(t, b.awaitStatusFromAfar("max_file_store"), "BLOCKED publishing")
}

func TestPauseShowsOnAnyMachine(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	for name, cause := range map[string]func(followed){
		"postponed row": func(f followed) { f.run(`insert into {} (id) values (2); update {} set due = 'infinity' where id = 2`) },
		"lost slot":     func(f followed) { f.dropSlot() },
	} {
		t.Run(name, func(t *testing.T) {
			f := setupFollowed(t, "time")
			f.streaming().Kill()
			cause(f)
			f.start()
			requireWords(t, f.awaitStatusFromAfar("ends by itself at about"), "BLOCKED", "earlier session")
			if said := f.runToEnd(0, "wait"); !strings.Contains(said, "ends by itself") || strings.Contains(said, "got nowhere") {
				t.Errorf("wait doesn't explain the pause:\n%s", said)
			}
		})
	}
}

// The permissions deny the event's subject. Neither that subject nor a parked one is served without the token.
func TestDeniedSubjectIsNamedOnlyByCommands(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for _, mode := range []string{"own", "any"} {
		t.Run(mode, func(t *testing.T) {
			b := setupVerdict(t, testenv.NATSOptions{})
			b.env = b.with("SUBJECT=events.{aggregate_id>}")
			requireLeaves(t, b.streaming())
			b.env = b.with("STREAM_MODE=" + mode)
			r := testenv.StartRelay(t, b.env, "run")
			b.requireStatus("failed", []string{b.traced(`{"Nats-TTL": "Secret"}`, "x")})
			id := b.text(`insert into events (aggregate_type, aggregate_id, event_type, payload) values ('a', 'a.b.Secret', 'c', '{}') returning id`)
			said := b.awaitStatusFromAfar("events.a.b.Secret")
			requireWords(t, b.runToEnd(0, "status"), "events.a.b.Secret")
			scene{b, r, nil}.requireShownByRelay(problem.Parked)
			for _, path := range []string{"/api/status", "/api/parked", "/readyz?verbose", "/healthz", "/metrics"} {
				if body := b.fetchBody(path); strings.Contains(body, "Secret") {
					t.Errorf("%s has %s", path, body)
				}
			}
			said += r.Logs()
			if strings.Contains(said, "outbox_relay_doctor") || strings.Contains(said, "disk") {
				t.Errorf("status and log say:\n%s", said)
			}
			b.nats.RestartWith(func(o *server.Options) {
				publish := o.Users[slices.IndexFunc(o.Users, func(u *server.User) bool { return u.Username == testenv.RelayName })].Permissions.Publish
				publish.Allow = append(publish.Allow, "events.a.b.*")
			})
			b.requireStatus("published", []string{id})
		})
	}
}

// Each of these checks is skipped or fails if NATS denies its request, which it would log as a violation.
func TestShippedPermissionsAllowAllOfDoctor(t *testing.T) {
	testenv.Full(t)
	b := setupVerdict(t, testenv.NATSOptions{})
	b.streaming()
	for _, check := range b.diagnose().Checks {
		if check.State == "skipped" || check.State == "fault" {
			t.Errorf("%+v", check)
		}
	}
}

func TestStreamLostTwiceIsRepairedWhole(t *testing.T) {
	testenv.Full(t)
	b := setupVerdict(t, testenv.NATSOptions{})
	requireLeaves(t, b.loseStreamAndAdopt())
	b.loseStreamAndAdopt()
	requireWords(t, b.runToEnd(0, "verify", "--repair", "--yes"), "done with 6 rows")
	b.requireNothingWrong()
}

func TestOnlyStreamOfAnyModeBlocksAll(t *testing.T) {
	testenv.CI(t)
	b := setupAny(t, jetstream.StreamConfig{Subjects: []string{"events.>"}, MaxMsgs: 1, Discard: jetstream.DiscardNew})
	b.streaming()
	b.insert(2)
	b.awaitStatusFromAfar("BLOCKED stream EVENTS is full")
	b.runToEnd(1, "doctor")
}
