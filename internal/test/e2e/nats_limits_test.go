package e2e

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

func TestHeadersOutsideASCII(t *testing.T) {
	testenv.CI(t)
	b := setupVerdict(t, testenv.NATSOptions{})
	const headers = `{"user": "José M", "share": "5%", "plain": "a b", "baggage": "k=%20é"}`
	for i, c := range []struct{ setting, want string }{{"park", "José M|5%|a b|k=%20é"}, {"encode", "Jos%C3%A9%20M|5%25|a b|k=%20%C3%A9"}} {
		r := b.streaming("ON_UNREADABLE_HEADER=" + c.setting)
		b.requireStatus("published", []string{b.traced(headers, "x")})
		requireLeaves(t, r)
		h := b.messages()[i].Header
		got := strings.Join([]string{h.Get("user"), h.Get("share"), h.Get("plain"), h.Get("baggage")}, "|")
		if got != c.want || strings.Contains(r.Logs(), "nats.java") != (c.setting == "park") {
			t.Errorf("with %s, the headers are %s", c.setting, got)
		}
	}
	b.exec(`create table box (id serial primary key, payload jsonb, headers json, tenant text, published_at timestamptz);
		insert into box (payload, headers, tenant) values ('{}', '{"user": "Jos\u00e9"}', 'süd')`)
	guest{bundle: b}.expect(0, "headers from headers, tenant have characters outside ASCII", "init --yes --table box")
}

func (b *bundle) ackNext(c jetstream.Consumer, n int) {
	b.Helper()
	for range n {
		m, err := c.Next()
		b.must(err)
		b.must(m.DoubleAck(b.Context()))
	}
}

func TestReplayKeepsTheUnreadMessageOfItsSubject(t *testing.T) {
	testenv.CI(t)
	b := setupVerdict(t, testenv.NATSOptions{})
	stream, err := b.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.>"}, MaxMsgsPerSubject: 1})
	b.must(err)
	mail, err := stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "mail"})
	b.must(err)
	b.streaming()
	first := b.insertOf("a")
	second := b.insertOf("b")
	third := b.insertOf("c")
	b.ackNext(mail, 3)
	b.requireStatus("published", b.insertOf("a"))
	requireWords(t, b.runToEnd(1, "replay", "--yes", "--id", first[0]), "max_msgs_per_subject")
	requireWords(t, b.runToEnd(1, "verify", "--repair", "--all", "--yes"), "max_msgs_per_subject")
	b.runToEnd(0, "replay", "--yes", "--id", second[0], "--id", third[0])
	b.ackNext(mail, 3)
	requireWords(t, b.runToEnd(0, "verify", "--repair", "--all", "--yes"), "done with 1 row")
}
