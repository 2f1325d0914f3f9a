package e2e

import (
	"fmt"
	"slices"
	"testing"

	cejetstream "github.com/cloudevents/sdk-go/protocol/nats_jetstream/v2"
	"github.com/cloudevents/sdk-go/v2/binding"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// The SDK reads a structured event, whether its row comes from a backfill, from WAL, or from a second table.
func TestConstantsGiveStructuredCloudEvents(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	g := setupGuest(t, `create table box (id text primary key, kind text default 'placed', payload jsonb default '{"n": 1}');
		create table other (like box including all); insert into box values ('1')`,
		"TABLE=box,other", "AFTER_PUBLISH=delete", "FOLLOW=rows", "HEADERS=minimal", "HEADER_COLUMNS='shop''s':Producer",
		"PAYLOAD_COLUMNS='1.0':specversion,'urn:shop,eu':source,id,kind:type,2:revision,payload:data")
	g.migrate()
	g.publishAndStop(func() { g.exec(`insert into box values ('2'); insert into other values ('3')`) })
	var got []string
	for _, m := range g.messages() {
		e, err := binding.ToEvent(t.Context(), cejetstream.NewMessage(&nats.Msg{Header: m.Header, Data: m.Data}))
		g.must(err)
		g.must(e.Validate())
		got = append(got, fmt.Sprintf("%s %s %s %v %s %s", e.ID(), e.Source(), e.Type(), e.Extensions(), e.Data(), m.Header.Get("Producer")))
	}
	const rest = ` urn:shop,eu placed map[revision:2] {"n": 1} shop's`
	if want := []string{"1" + rest, "2" + rest, "3" + rest}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	g.expect(0, "a shell removes single quotes", "status", "PAYLOAD_COLUMNS=1.0:specversion,id")
	g.expect(1, "if you meant a constant", "run", "HEADER_COLUMNS=shop:Producer")
}

func TestConstantHeaderOfBuiltInTable(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	b.streaming("HEADER_COLUMNS='shop':Producer")
	for _, m := range b.requireStream(append(b.insert(1), b.emitOne("'{}'"))) {
		if got := m.Header["Producer"]; !slices.Equal(got, []string{"shop"}) {
			t.Errorf("event %s has the producers %q", m.id, got)
		}
	}
}

func TestVerifyAfterConstantHasChanged(t *testing.T) {
	testenv.Full(t)
	g := setupTextbook(t, "", "PAYLOAD_COLUMNS=n,'1':v")
	g.migrate()
	g.publishAndStop(func() { g.exec(`insert into box (n) values (1)`) })
	g.env = g.with("PAYLOAD_COLUMNS=n,1:v")
	g.requireFindings("")
	g.publishAndStop(func() { g.exec(`insert into box (n) values (2)`) })
	g.requireFindings("")
	g.exec(`update box set n = 0`)
	g.requireFindings("different 2")
}

// A relay crashes with an unrecorded message, and starts again with another list. The columns a and b have the values of the constants.
func TestChangedConstantCountsLikeChangedColumnAfterCrash(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	for name, c := range map[string]struct{ mode, follow, list string }{
		"own rows body":   {"own", "rows", "PAYLOAD_COLUMNS=id,%s:v"},
		"own rows header": {"own", "rows", "HEADER_COLUMNS=%s:v"},
		"any header":      {"any", "inserts", "HEADER_COLUMNS=%s:v"},
		"any rows body":   {"any", "rows", "PAYLOAD_COLUMNS=id,%s:v"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			crashAndChange := func(before, after string) (stored []string) {
				t.Run(before+after, func(t *testing.T) {
					stored = listMessagesAfterCrash(t, c.mode, c.follow, fmt.Sprintf(c.list, before), fmt.Sprintf(c.list, after))
				})
				return stored
			}
			if got := crashAndChange("'a'", "'a'"); len(got) != 1 {
				t.Errorf("without a change, the stream has %q", got)
			}
			want := crashAndChange("a", "b")
			if got := crashAndChange("'a'", "'b'"); !slices.Equal(got, want) {
				t.Errorf("the stream has %q with constants, and %q with columns", got, want)
			}
		})
	}
}

// listMessagesAfterCrash returns the messages of one row, if the relay has one setting before its crash, and another after it.
func listMessagesAfterCrash(t *testing.T, mode, follow, before, after string) (stored []string) {
	g := setupGuest(t, `create table box (id int primary key, a text default 'a', b text default 'b', payload text, sent timestamptz)`,
		"COLUMN_PUBLISHED_AT=sent", "FOLLOW="+follow, "SUBJECT=events.a.b", "MESSAGE_ID=Outbox-Id")
	if mode == "any" {
		g.useAnyStream(jetstream.StreamConfig{})
	}
	g.migrate(before)
	r := g.streaming(before)
	release := g.holdRecording()
	g.exec(`insert into box values (1)`)
	testenv.Eventually(t, "the message", func() bool { return g.last() == 1 })
	g.killUnrecorded(r, release)
	g.exec(`update box set sent = null`) // with another xmin, the mark depends on the digest that Postgres computes
	g.migrate(after)
	g.start(after)
	g.awaitRows(1, "box where sent is not null")
	for _, m := range g.messages() {
		stored = append(stored, m.Header.Get("v")+string(m.Data)+m.Header.Get("Outbox-Version"))
	}
	return stored
}
