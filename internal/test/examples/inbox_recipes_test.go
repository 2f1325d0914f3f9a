package examples

// This file tests the recipes for a trace, and for a consumer that needs the whole history.

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// Each program also tests its handler without NATS.
func TestInboxContinuesTheTrace(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	const traceID = "4bf92f3577b34da6a3ce929d0e0e4736"
	for language, command := range map[string]func(*testing.T) []string{
		"go": func(t *testing.T) []string { return []string{build(t, "testdata/forwarder")} },
		"typescript": func(t *testing.T) []string {
			return []string{testenv.Program(t, "node"), filepath.Join(compileORMsProject(t), "forwarder.js")}
		},
	} {
		t.Run(language, func(t *testing.T) {
			t.Parallel()
			s := setupNoStream(t)
			s.relay(map[string]string{"OUTBOX_SLOT": testenv.SlotName(s, s.url)}).WaitLog("msg=streaming")
			for _, name := range []string{"traceparent", "Traceparent"} {
				s.exec(`insert into events (aggregate_type, event_type, payload, headers) values ('order', 'placed', '{}', $1)`,
					map[string]string{name: "00-" + traceID + "-00f067aa0ba902b7-01", "tracestate": "shop=1"})
			}
			s.messages("EVENTS", 2)
			s.startProgram(command(t), nil)
			for _, sent := range s.messages("EVENTS", 4)[2:] {
				if header := sent.Headers(); !strings.Contains(header.Get("traceparent"), traceID) || header.Get("tracestate") != "shop=1" {
					t.Errorf("%s has the headers %v", sent.Subject(), header)
				}
			}
		})
	}
}

func checkLostBeginning(l *inboxLab) {
	const notice = "this new consumer's history"
	stream, err := l.js.Stream(l.Context(), "EVENTS")
	l.must(err)
	requireNotice := func(want string, variables ...string) {
		l.Helper()
		p := l.startRecorder(variables...)
		l.stop(p)
		if logs := p.Logs(); want == "" && strings.Contains(logs, notice) || want != "" && !strings.Contains(logs, notice+want) {
			l.Errorf("the notice should be %q:\n%s", want, logs)
		}
	}
	forgetConsumer := func() {
		l.must(l.js.DeleteConsumer(l.Context(), "EVENTS", "recorder"))
		l.exec(`truncate inbox_durables`)
	}
	l.sendPlaced("1 2 3 4")
	requireNotice("")

	l.must(stream.DeleteMsg(l.Context(), 2))
	forgetConsumer()
	requireNotice(" can have gaps")

	l.must(stream.Purge(l.Context(), jetstream.WithPurgeSequence(4)))
	first, err := stream.GetMsg(l.Context(), 4)
	l.must(err)
	requireNotice("") // this consumer isn't new
	forgetConsumer()
	requireNotice(" begins at " + first.Time.UTC().Format("2006-01-02T15:04:05Z"))
	if !l.isSQLOnly {
		forgetConsumer()
		requireNotice("", "FROM_NOW=1")
	}
}

// The application writes all the time. The stream has lost the first events, and the handler only adds, so each event must count once.
func TestInboxLoadsTheWholeHistory(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	source := setupNoStream(t)
	source.relay(map[string]string{"OUTBOX_SLOT": testenv.SlotName(t, source.url), "OUTBOX_SOURCE": "/app/outbox_relay"}).WaitLog("msg=streaming")
	application := source.connect()
	stopApplication := source.repeatUntilStopped(0, func(ctx context.Context) error {
		return pgx.BeginFunc(ctx, application, func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, `with placed as (insert into orders (customer, product, quantity) values ('Ada', 'cup', 1) returning customer)
				insert into events (aggregate_type, event_type, payload) select 'order', 'placed', to_jsonb(placed) from placed`)
			return err
		})
	})
	stream, err := source.js.Stream(t.Context(), "EVENTS")
	source.must(err)
	awaitMessages := func(n int) {
		testenv.Eventually(t, fmt.Sprint(n, " messages"), func() bool {
			info, err := stream.Info(t.Context())
			return err == nil && info.State.LastSeq >= uint64(n)
		})
	}
	awaitMessages(20)
	source.must(stream.Purge(t.Context(), jetstream.WithPurgeSequence(10)))

	l := newInboxLab(setupWithoutOutbox(t), buildInboxInGo(t), 100)
	l.exec(`create table totals (customer text, orders int)`)
	steps := strings.Join(testenv.Commands(t, "consumer-recipes.md", "A consumer that needs the whole history"), "")
	l.runShell(t.TempDir(), strings.NewReplacer("EVENTS totals", "EVENTS recorder", "'totals'", "'recorder'").Replace(steps),
		"SOURCE_URL="+source.url, "DATABASE_URL="+l.url, "NATS_URL="+source.nats.URL(), "HOME="+t.TempDir(),
		"PATH="+testenv.NATSCommand(t)+":"+os.Getenv("PATH"))
	p := l.startRecorder("NATS_URL=" + source.nats.URL())
	p.WaitLog("outcome handled")
	stopApplication()
	orders := source.count(`select count(*) from orders`)
	awaitMessages(orders)
	source.awaitIdle("recorder")
	l.require(orders, `select sum(orders) + (select count(*) from effects) from totals`)
	if !strings.Contains(p.Logs(), "outcome repeat") {
		t.Error("the stream had no event that was also loaded")
	}
}
