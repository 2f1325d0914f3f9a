package ops_test

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"outbox-relay/internal/ops"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/replication"
	"outbox-relay/sink"
)

func TestEqualWarningsDisplaceNoOthers(t *testing.T) {
	journal := ops.NewJournal(slog.DiscardHandler)
	s := serve(t, relay.Config{}, func(what *ops.Serving) { what.Journal = journal })
	log := slog.New(journal)
	log.Warn("locked", "table", "tenant_1")
	for i := range 100 {
		log.Warn("locked", "table", "tenant_2", "count", i, "duration", time.Duration(i))
	}
	_, body := s.get("/api/status")
	for _, want := range []string{"tenant_1", "tenant_2", `duration: 99ns","count":100,"first":2`} {
		if strings.Count(body, want) != 1 {
			t.Errorf("%s isn't there once: %s", want, body)
		}
	}
}

func TestPageWithAFullStream(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	e := newEnds(t)
	config := e.config()
	config.Sink = func(system replication.System) sink.Config {
		c := e.config().Sink(system)
		c.Stream.MaxBytes = 15_000
		return c
	}
	var serving ops.Serving
	s := serve(t, config, withToken, func(what *ops.Serving) { serving = *what })
	s.run()
	s.await("/readyz", 200, "streaming")
	b := newBrowser(t)
	b.open("http://" + s.addr + "/")
	b.says("counts", `0 pending\s+0 scheduled\s+0 parked`)

	e.exec(t, `insert into events (aggregate_type, event_type, payload, headers) values ('order', 'placed', '{}', '{"ce-id": "x"}')`)
	b.says("parked-count", `^1$`)
	e.exec(t, `insert into events (aggregate_type, event_type, payload) select 'order', 'placed', to_jsonb(repeat('x', 10000)) from generate_series(1, 26)`)
	b.says("counts", `^\s*about 25 pending\s+0 scheduled\s+1 parked`) // the table is too large for an exact count
	b.await("the remedy's command as code", `/^nats stream edit/.test(document.querySelector("#advice code")?.textContent)`)

	const reason = `no stream has subject "users.secret"`
	e.exec(t, `update events set failed_reasons = array[$1::text] where status = 'failed'`, reason)
	serving.Relay.Board().Raise(problem.SessionFailed, "", "error", reason)
	serving.Log.Warn("careful", "reason", reason)
	b.says("log", `careful`)
	serving.Log.Warn("careful", "reason", reason)
	b.says("log", `logged 2 timescareful`)
	b.says("parked", `subject "…"`)
	if text := eval[string](b, `document.body.textContent`); strings.Contains(text, "secret") || strings.Count(text, "careful") != 1 {
		t.Errorf("without the token, the page has %s", text)
	}

	b.says("reasons-reveal", `Show subjects`)
	eval[any](b, `document.querySelector("#reasons-reveal").click()`)
	b.press("wrong\r")
	b.says("ask-error", `not the token`)
	b.press(token + "\r")
	b.says("parked", `users\.secret`)
	b.says("cause", `users\.secret`)
	b.says("log", `users\.secret`)
	for _, path := range []string{"/api/status", "/api/parked"} {
		if _, body := s.get(path); strings.Contains(body, "secret") {
			t.Errorf("after a request with the token, %s has %s", path, body)
		}
	}
}
