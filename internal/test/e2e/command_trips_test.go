package e2e

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// countCommandTrips runs a command, and returns how often it has waited for Postgres, and its output.
func (b *bundle) countCommandTrips(command string) (int64, string) {
	b.Helper()
	var trips atomic.Int64
	url := testenv.WireProxy(b, b.url, func(link *testenv.WireLink) {
		link.ToClient = func(m testenv.WireMessage) []testenv.WireMessage {
			if m.Kind == 'Z' { // ReadyForQuery
				trips.Add(1)
			}
			return []testenv.WireMessage{m}
		}
	})
	process := testenv.StartRelay(b, b.with("POSTGRES_URL="+url), command)
	requireEnd(b, process, 0)
	return trips.Load(), process.Logs()
}

func TestRoundTripsOfStatusAndDoctor(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	const tables = 50
	asIs := []string{"TABLE_LAYOUT=as-is", "COLUMN_PAYLOAD=payload", "COLUMN_PUBLISHED_AT=sent_at"}
	for name, c := range map[string]struct {
		create   string
		settings []string
	}{
		"built-in, inserts, any": {"", []string{"STREAM_MODE=any"}},
		"as-is, rows, due times without an index": {`create table %s (id bigserial primary key, payload text, sent_at timestamptz, due timestamp,
			status text check (status in ('new', 'sent')))`,
			append([]string{"FOLLOW=rows", "COLUMN_DUE_AT=due", "COLUMN_STATUS=status", "STATUS_PENDING=new", "STATUS_PUBLISHED=sent"}, asIs...)},
	} {
		t.Run(name, func(t *testing.T) {
			b := setupEmpty(t, testenv.Postgres(t), testenv.NATSOptions{})
			var names []string
			for i := range tables {
				names = append(names, fmt.Sprint("public.box", i))
				if c.create != "" {
					b.exec(fmt.Sprintf(c.create, names[i]))
				}
			}
			b.env = b.asRelay(b.with(append(c.settings, "TABLE="+strings.Join(names, ","), "SUBJECT=events.box")...))
			if b.env["OUTBOX_STREAM_MODE"] == "any" {
				_, err := b.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.>"}})
				b.must(err)
			}
			b.runToEnd(0, "migrate")
			b.streaming()
			for command, limit := range map[string]int64{"status": 200, "doctor": 800} {
				trips, output := b.countCommandTrips(command)
				t.Logf("%s: %d round trips", command, trips)
				if trips > limit {
					t.Errorf("that is more than %d; it says:\n%s", limit, output)
				}
			}
		})
	}
}
