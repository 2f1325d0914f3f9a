package ops_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp/kb"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/replication"
	"outbox-relay/sink"
	"outbox-relay/sink/message"
)

func TestPageFindsEventsAndConsumers(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	e := newEnds(t)
	s := serve(t, e.config(), withToken)
	s.run()
	s.await("/readyz", 200, "streaming")
	e.exec(t, `insert into events (aggregate_type, aggregate_id, event_type, payload, headers) values ('order', '4&2', '<img>', '"<img>private"', '{"note": "private"}')`)
	testenv.Eventually(t, "the event to be published", func() bool { return count(t, e, `select count(*) from events where status = 'pending'`) == 0 })
	conn, err := nats.Connect(e.nats)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	js, _ := jetstream.New(conn)
	metadata := map[string]string{"inbox.dead_letters": fmt.Sprint("2 1500 ", time.Now().Unix()), "inbox.name": "<img>"}
	if _, err := js.CreateConsumer(t.Context(), "EVENTS", jetstream.ConsumerConfig{Durable: "<img", Metadata: metadata}); err != nil {
		t.Fatal(err)
	}

	b := newBrowser(t)
	b.size(320, 800)
	b.open("http://" + s.addr + "/")
	awaitText := func(id, text string) {
		t.Helper()
		b.await(text, `document.getElementById("`+id+`").textContent.includes(`+quoted(text)+`)`)
	}
	awaitText("consumers", "<img no activity known1 pending")
	awaitText("consumers", "s behind, dead letters: 2, events that wait for them: 1,500")
	eval[any](b, `document.querySelector("#search-text").focus()`)
	b.press("4&2" + kb.Enter)
	awaitText("search-note", "Not located.")
	eval[any](b, `document.querySelector("#search-by").value = "aggregate_id"`)
	b.press(kb.Enter)
	b.await("the question for the token", `document.activeElement.id === "token"`)
	awaitText("ask-error", "show --aggregate-id")
	b.press("this-is-not-the-token" + kb.Enter)
	awaitText("ask-error", "not the token")
	b.press(token + kb.Enter)
	awaitText("found", "<img: waiting behind")
	awaitText("found", "<img>private")
	awaitText("found", "note: private")
	if !eval[bool](b, `!document.querySelector("img") && document.documentElement.scrollWidth <= 320`) {
		t.Error("a row has become markup, or has widened the page")
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.problems) > 0 {
		t.Errorf("the page has problems: %q", b.problems)
	}
}

// The list and the search show a row's values only with the token, and each event of the list leads to its search result.
func TestPageOpensOnLatestEvents(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	e := newEnds(t)
	config := e.config()
	configure := config.Sink
	config.Sink = func(system replication.System) sink.Config {
		c := configure(system)
		c.Message.Subject = []message.Token{{Literal: "events"}, {Column: "aggregate_id"}, {Column: "event_type"}}
		c.Stream.Subjects = "events.*.*"
		return c
	}
	s := serve(t, config, withToken)
	s.run()
	s.await("/readyz", 200, "streaming")
	e.exec(t, `insert into events (aggregate_type, aggregate_id, event_type, payload, headers)
		values ('order', 'private-1', 'placed', '"<img>private"', '{"note": "private"}'), ('order', 'private-2', 'paid', '{}', '{"Nats-TTL": "private"}')`)

	b := newBrowser(t)
	b.size(320, 800)
	b.open("http://" + s.addr + "/")
	b.says("latest", `^events\.\*\.placed `)
	b.says("attention", `1 parked event`)
	eval[any](b, `document.querySelector("#latest a").click()`)
	b.says("found", `subjectevents\.\*\.placed`)
	b.open(eval[string](b, `document.querySelector("#latest a").href`))
	b.says("found", `subjectevents\.\*\.placed`)
	b.says("parked", `Nats-TTL`)
	if text := eval[string](b, `document.body.textContent`); strings.Contains(text, "private") {
		t.Errorf("without the token, the page has: %s", text)
	}
	if text := eval[string](b, `document.body.innerText`); strings.Contains(text, "Recorder") || strings.Contains(text, "None since") {
		t.Errorf("the page shows: %s", text)
	}
	order := `["state", "latest", "parked", "consumers-title", "events"].map((id) => document.getElementById(id).getBoundingClientRect().top)`
	if tops := eval[[]float64](b, order); !slices.IsSorted(tops) {
		t.Errorf("the parts are at %v", tops)
	}

	b.await("the button", `!document.querySelector("#latest-reveal").hidden`)
	eval[any](b, `document.querySelector("#latest-reveal").click()`)
	b.press(token + kb.Enter)
	b.says("latest", `^events\.private-1\.placed .*"<img>private"$`)
	if !eval[bool](b, `!document.querySelector("img") && document.documentElement.scrollWidth <= 320`) {
		t.Error("a row has become markup, or has widened the page")
	}
}

func TestSearchByAggregateNeedsTheToken(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	e := newEnds(t)
	e.exec(t, `insert into events (aggregate_type, aggregate_id, event_type, payload) values ('user', 'ann', 'diagnosed', '{}')`)
	for want, s := range map[int]*served{http.StatusForbidden: serve(t, e.config()), http.StatusUnauthorized: serve(t, e.config(), withToken)} {
		code, body := s.get("/api/show?aggregate_id=ann")
		if code != want || strings.Contains(body, "diagnosed") || !strings.Contains(body, "show --aggregate-id") {
			t.Errorf("got %d %s, want %d", code, body, want)
		}
	}
}
