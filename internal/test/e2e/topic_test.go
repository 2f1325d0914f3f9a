package e2e

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

func TestSubjectIsAColumn(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupSerial(t, testenv.Postgres(t))
	b.exec(`alter table events add topic text, alter event_type drop default`)
	b.env["OUTBOX_SUBJECT"] = "{topic>}"
	b.env["OUTBOX_NATS_INBOX_PREFIX"] = "replies"
	b.migrate()
	requireEnd(t, b.start(), 1, "OUTBOX_STREAM_SUBJECTS")
	requireLeaves(t, b.streaming("STREAM_SUBJECTS=orders.>, /queue/mail"))
	b.streaming()
	b.requirePassedCheck("may_publish", "on orders.>, /queue/mail")

	good := []string{"orders.v1.bücher:placed", "/queue/mail"}
	bad := map[string]string{
		"billing.paid": "the stream has only", "orders.*": "wildcard", "orders.>": "wildcard", "orders.a b": "whitespace",
		"orders.a\r\nPUB x 0": "whitespace", "orders..a": "empty token", "orders.": "empty token", "": "empty",
		"$JS.API.STREAM.PURGE.EVENTS": "NATS uses it", "_INBOX.a": "NATS uses it", "replies.a": "NATS uses it",
	}
	b.exec(`insert into events (topic) select unnest($1::text[])`, slices.Concat(good[:1], slices.Collect(maps.Keys(bad)), good[1:]))
	b.awaitNonePending()
	for topic, want := range bad {
		requireWords(t, b.text(`select failed_reasons[1] from events where topic = $1`, topic), want)
	}

	config := b.stream().CachedInfo().Config
	config.Subjects = append(config.Subjects, "billing.*")
	_, err := b.js.UpdateStream(t.Context(), config)
	b.must(err)
	b.output("retry", b.text(`select id::text from events where topic = 'billing.paid'`))
	b.awaitNonePending()
	var subjects []string
	messages := b.messages()
	for _, m := range messages {
		subjects = append(subjects, m.Subject)
	}
	if want := append(good, "billing.paid"); !slices.Equal(subjects, want) {
		t.Fatalf("the stream has the subjects %q, want %q", subjects, want)
	}
	if got := messages[2].Header.Get("ce-type"); got != "billing.paid" {
		t.Errorf("an event without a type has the ce-type %q, want its topic", got)
	}
}

func TestHeadersAsApplicationsWriteThem(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupSerial(t, testenv.Postgres(t))
	b.exec(`alter table events add meta text`)
	b.env["OUTBOX_COLUMN_HEADERS"] = "meta"
	b.migrate()
	b.streaming()
	b.exec(`insert into events (meta) select unnest($1::text[])`, []string{
		``, `[]`, `null`, `{"a": null}`, `{"a": 12345678901234567890}`, `{"a": true}`, "{\"a\": {\"b\":\n[1, \"c d\"]}}"})
	b.awaitNonePending()
	var got []string
	for _, m := range b.messages() {
		got = append(got, fmt.Sprint(m.Header.Values("a")))
	}
	if want := `[] [] [] [] [12345678901234567890] [true] [{"b":[1,"c d"]}]`; strings.Join(got, " ") != want {
		t.Errorf("the header's values are %s, want %s", got, want)
	}
}

// Each event follows a parked one, and comes right after the stream has got its subject.
func TestNoEventIsParkedOnOlderSettings(t *testing.T) {
	testenv.CI(t)
	g := setupTextbook(t, `; alter table box add topic text`, "SUBJECT={topic>}")
	config := jetstream.StreamConfig{Subjects: []string{"orders"}}
	g.declareStream(config)
	g.migrate()
	r := g.streaming()
	for i, topic := range []string{"bills", "mails", "refunds"} {
		g.exec(`insert into box (topic) values ($1)`, topic)
		testenv.Eventually(t, "the parking", func() bool { return strings.Count(r.Logs(), "event parked") > i })
		config.Subjects = append(config.Subjects, topic)
		g.declareStream(config)
		g.exec(`insert into box (topic) values ($1)`, topic)
	}
	g.requireIDs("2 4 6")
}
