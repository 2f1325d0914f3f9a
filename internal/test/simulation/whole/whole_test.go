package whole

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/migrations"
)

// mixes are what can happen together. Not among them is that others publish and their messages are consumed before
// any relay has seen them: nobody can tell those from events, and the relay stops. See docs/limits.md.
var mixes = []Mix{
	{Name: "one relay", Events: 40, Faults: 6},
	{Name: "quick consumers", Events: 40, Faults: 6, Consumers: true},
	{Name: "two relays", Events: 40, Faults: 8, Relays: 2},
	{Name: "two relays, replicas and quick consumers", Events: 40, Faults: 8, Relays: 2, Replicas: true, Consumers: true},
	{Name: "a large event", Events: 40, Faults: 6, Relays: 2, Large: true},
	{Name: "a held aggregate", Events: 40, Faults: 8, Relays: 2, Large: true, Holds: true},
	{Name: "a held aggregate and quick consumers", Events: 40, Faults: 10, Large: true, Holds: true, Consumers: true},
	{Name: "others apart", Events: 40, Faults: 14, Relays: 2, Others: 10, Apart: true},
	{Name: "others on the relay's subjects", Events: 40, Faults: 8, Others: 3},
	{Name: "a second outbox", Events: 40, Faults: 8, Others: 3, Rival: true},
	{Name: "restored snapshots", Events: 40, Faults: 10, Restores: true},
	{Name: "power cuts", Events: 40, Faults: 10, Relays: 2, PowerCuts: true},
	{Name: "power cuts on a cluster", Events: 40, Faults: 10, Relays: 2, PowerCuts: true, Replicas: true},
	{Name: "purges beside stopped relays", Events: 40, Faults: 8, Relays: 2, Purges: true},
	{Name: "late commits", Events: 40, Faults: 6, Relays: 2, LateCommits: true},
	{Name: "a synchronous standby", Events: 40, Faults: 8, Relays: 2, Standby: true},
}

func TestMain(m *testing.M) { testenv.Main(m) }

// mixOf returns the mix of a history. Half of them have two tables, and half of both kinds events without a row.
// Half of all that follow rows, unless events repeat their ids.
func mixOf(history int) Mix {
	mix, round := mixes[history%len(mixes)], history/len(mixes)
	mix.Several, mix.Emitted = round%2 == 1, round/2%2 == 1
	mix.Rows = round/4%2 == 1 && !mix.Rival && !mix.Restores
	return mix
}

// migrated returns what a real Postgres answers that has the outbox of a mix.
func migrated(t *testing.T, mix Mix) *catalog {
	config, err := pgx.ParseConfig(testenv.Database(t, testenv.Postgres(t)))
	if err != nil {
		t.Fatal(err)
	}
	conn, err := pgx.ConnectConfig(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	for _, table := range mix.tables() {
		migrate := func(columns ...string) {
			target := migrations.Target{Schema: "public", Table: table, Publication: "outbox_relay", Columns: columns}
			if err := migrations.Up(t.Context(), config, target, slog.New(slog.DiscardHandler)); err != nil {
				t.Fatal(err)
			}
		}
		if migrate(); mix.Rows {
			if _, err := conn.Exec(t.Context(), "alter table "+table+" add due_at timestamptz"); err != nil {
				t.Fatal(err)
			}
			migrate("due_at")
		}
	}
	return newCatalog(t.Context(), conn.PgConn())
}

// In every history of whole relays, too, each event is in the stream once and in order. SIMULATE_WHOLE says how many
// histories there are. All run in one bubble, since the NATS client library keeps timers for all connections.
func TestHistories(t *testing.T) {
	testenv.CI(t)
	seed := testenv.Number(t, "SIMULATE_SEED", uint64(1))
	histories := testenv.Number(t, "SIMULATE_WHOLE", uint64(384)) // Each result of mixOf comes three times.
	t.Logf("SIMULATE_SEED=%d draws the same histories, though not each of their steps", seed)
	catalogs := map[Mix]*catalog{}
	for _, mix := range []Mix{{}, {Several: true}, {Rows: true}, {Several: true, Rows: true}} {
		catalogs[mix] = migrated(t, mix)
	}
	began := time.Now()
	results := make([]Result, histories)
	var next atomic.Int64
	synctest.Test(t, func(*testing.T) {
		var workers sync.WaitGroup
		for range 8 {
			workers.Go(func() {
				for i := int(next.Add(1)) - 1; i < len(results); i = int(next.Add(1)) - 1 {
					if i%5000 == 4999 {
						t.Logf("%d of %d histories have begun", i+1, len(results))
					}
					mix := mixOf(i)
					results[i] = Run(catalogs[Mix{Several: mix.Several, Rows: mix.Rows}], mix, seed+uint64(i))
				}
			})
		}
		workers.Wait()
		time.Sleep(time.Minute) // the client libraries close connections in the background
	})
	rare, bad := map[string]int{}, 0
	for i, r := range results {
		if r.Fault != "" {
			if bad++; bad < 4 {
				t.Errorf("%+v: %s", mixOf(i), r)
			}
		}
		for what, n := range r.Rare {
			rare[what] += n
		}
	}
	for _, what := range slices.Sorted(maps.Keys(rare)) {
		t.Logf("%9d times: %s", rare[what], what)
	}
	t.Logf("%d of %d histories went wrong, in %s", bad, histories, time.Since(began))
}
