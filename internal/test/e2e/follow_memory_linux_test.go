package e2e

import (
	"fmt"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

// Without a backlog, memory doesn't grow with the payloads that were published, whether they come from one table or from many.
func TestPublishedPayloadsAreNotKept(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	const (
		steps     = 120
		stepBytes = 900 << 10
	)
	for name, c := range map[string]struct {
		variables    string
		tables, rows int
	}{
		"mark":        {"FOLLOW=rows;" + timedMarker, 1, 50},
		"many tables": {"FOLLOW=rows;AFTER_PUBLISH=delete;TABLE=box,box_*;PAYLOAD_COLUMNS=id,payload", steps, 1},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.OneVersion(t)
			g := setupGuest(t, timedBox, strings.Split(c.variables, ";")...)
			g.migrate()
			tables := []string{"box"}
			for i := 1; i < c.tables; i++ { // migrate would take most of the test's time for these
				tables = append(tables, fmt.Sprint("box_", i))
				g.exec(fmt.Sprintf(`create table %s (like box including all); grant select, update, delete on %[1]s to %s;
					alter publication outbox_relay add table %[1]s`, tables[i], g.role))
			}
			g.env["GOMEMLIMIT"] = "48MiB" // the peak then shows what is kept, and not when garbage is collected
			r := g.streaming()
			for step := range steps {
				sent := (step + 1) * c.rows
				g.exec(`insert into `+tables[step%c.tables]+` (id, payload) select i, repeat('x', $3) from generate_series($1::int, $2) i`,
					sent-c.rows+1, sent, stepBytes/c.rows)
				testenv.Eventually(t, "the messages", func() bool { return g.last() == uint64(sent) })
			}
			g.requirePeakBelow(r, 100)
		})
	}
}

// 200 MiB of other aggregates' events pass one that waits for its stream.
func TestAnyStreamKeepsNoEventThatHasOvertaken(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	b := setupAny(t, orderStream)
	r := b.startCapped("MAX_INFLIGHT_BYTES=8MiB")
	b.insertOf("bill")
	b.exec(`insert into events (aggregate_type, aggregate_id, event_type, payload)
		select 'order', n % 50, 'created', to_jsonb(repeat('x', 256 << 10)) from generate_series(1, 800) n`)
	testenv.Eventually(t, "the other events", func() bool { return b.last() == 800 })
	b.requirePeakBelow(r, 100)
}
