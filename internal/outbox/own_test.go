package outbox_test

import (
	"fmt"
	"log/slog"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/migrations"
)

// In an outbox of the application's own, with uuids for ids, rows are found by the
// index that migrate has made, also before anybody has analyzed the table.
func TestOwnOutboxIsFoundByIndex(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setup(t)
	b.exec(`create table own (id uuid primary key, aggregate_type text, event_type text, payload jsonb) with (autovacuum_enabled = off)`)
	config, err := pgx.ParseConfig(b.url)
	b.must(err)
	names := map[string]string{"id": "id"}
	b.must(migrations.Up(t.Context(), config, migrations.Target{Schema: "public", Table: "own", Publication: "own", Names: names}, slog.New(slog.DiscardHandler)))
	b.exec(`insert into own select gen_random_uuid(), 'order', 'placed', '1' from generate_series(1, 100000)`)
	var items []tracker.Item
	for i := range 100 {
		id := fmt.Append(nil, "stored ", i)
		items = append(items, tracker.Item{Outcome: tracker.Stored, ID: id},
			tracker.Item{Outcome: tracker.Parked, ID: id, Rejected: &tracker.Rejected{Event: event.Event{ID: id, Payload: []byte("1")}}})
	}
	var sent statement
	config.Tracer = &sent
	b.relay, err = pgx.ConnectConfig(t.Context(), config)
	b.must(err)
	for _, mode := range []outbox.Mode{outbox.Mark, outbox.Delete} {
		b.table = outbox.Table{Schema: "public", Name: "own", Slot: "slot", Mode: mode, Columns: event.Columns{Names: names}}
		store := b.claimed()
		for _, write := range []func(){
			func() { b.record(store, items...) },
			func() {
				_, _, err := store.WriteLeftovers(t.Context(), []checkpoint.Leftover{{ID: "stored 1", Outcome: "published"}})
				b.must(err)
			},
		} {
			write()
			plan := lockOnlyScan.ReplaceAllString(b.explain(b.sql, sent), "")
			if strings.Contains(plan, "Seq Scan on own") || !strings.Contains(plan, "own_id_text_index") {
				t.Errorf("%s:\n%s", mode, plan)
			}
		}
	}
}

// lockOnlyScan matches the plan of mapping.Table.LockFirst up to its scan, which a false condition keeps from running.
var lockOnlyScan = regexp.MustCompile(`CTE \w+_lock\n(.*\n){1,6}?.*One-Time Filter: .*\n.*`)
