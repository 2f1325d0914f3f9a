package e2e

import (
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
	l := setupEmptyDatabase(t)
	dev := testenv.StartRelay(t, l.with("NATS_USER=", "NATS_PASSWORD=", "LOG_LEVEL=info", "TABLE=outbox.events"), "dev", "--json")
	for starts := 1; starts <= 2; starts++ {
		testenv.Eventually(t, "dev to be ready", func() bool { return strings.Count(dev.Logs(), `"type":"ready"`) >= starts })
		dev.WaitLog(l.text(strings.Replace(insertDotted, "events", "outbox.events", 1), "order", "order.created"))
		dev.WaitLog(`"type":"note"`)
		if starts == 1 {
			l.exec(`drop schema outbox cascade`)
		}
	}
	requireLeaves(t, dev)
	if said := dev.Logs(); strings.Count(said, `"type":"note"`) != 1 || !strings.Contains(said, "{event_type>}") || strings.Contains(said, `"type":"problem"`) {
		t.Errorf("dev says:\n%s", said)
	}
}
