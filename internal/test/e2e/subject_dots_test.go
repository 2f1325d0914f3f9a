package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/test/testenv"
)

const insertDotted = `insert into events (aggregate_type, aggregate_id, event_type, payload) values ($1, 'ada@example.com', $2, '{}') returning id`

func TestEncodedDotIsLoggedOnce(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	const keepingDots = "OUTBOX_SUBJECT='events.{aggregate_type}.{event_type>}'"
	for name, c := range map[string]struct{ subject, aggregateType, eventType, want string }{
		"own":             {"", "order", "order.created", keepingDots},
		"any":             {"", "order", "order.created", keepingDots},
		"not the last":    {"", "shop.order", "created", "write aggregate_type without dots"},
		"no dot":          {"", "order", "was created", ""},
		"dots are kept":   {"events.{aggregate_type}.{event_type>}", "order", "order.created", ""},
		"in an aggregate": {"events.{event_type}.{aggregate_id}", "order", "created", ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setupFresh(t)
			if name == "any" {
				b.useAnyStream(jetstream.StreamConfig{})
			}
			r := b.streaming("SUBJECT=" + c.subject)
			b.requireStatus("published", []string{b.text(insertDotted, c.aggregateType, c.eventType), b.text(insertDotted, c.aggregateType, c.eventType)})
			if lines := strings.Count(r.Logs(), fault.EncodedDotLogMessage); lines != min(len(c.want), 1) || !strings.Contains(r.Logs(), c.want) {
				t.Errorf("the log has %d such lines:\n%s", lines, r.Logs())
			}
			guest{bundle: b}.expect(0, "Nothing is wrong.", "status", "SUBJECT="+c.subject, "NATS_USER=", "NATS_PASSWORD=")
		})
	}
}

func TestDevNotesAnEncodedDotOnce(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	for flag, lineOfType := range map[string]string{"--json": `"type":"%s"`, "--json=false": " %-7s "} {
		t.Run(flag, func(t *testing.T) {
			t.Parallel()
			l := setupEmptyDatabase(t)
			dev := testenv.StartRelay(t, l.with("NATS_USER=", "NATS_PASSWORD=", "LOG_LEVEL=info", "TABLE=outbox.events"), "dev", flag)
			countLines := func(kind string) int { return strings.Count(dev.Logs(), fmt.Sprintf(lineOfType, kind)) }
			for starts := 1; starts <= 2; starts++ {
				testenv.Eventually(t, "dev to be ready", func() bool { return countLines("ready") >= starts })
				l.text(strings.Replace(insertDotted, "events", "outbox.events", 1), "order", "order.created")
				testenv.Eventually(t, "the event and the note", func() bool { return countLines("event") >= starts && countLines("note") > 0 })
				if starts == 1 {
					l.exec(`drop schema outbox cascade`)
				}
			}
			requireLeaves(t, dev)
			if countLines("note") != 1 || countLines("problem") != 0 || !strings.Contains(dev.Logs(), "{event_type>}") {
				t.Errorf("dev says:\n%s", dev.Logs())
			}
		})
	}
}
