package e2e

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/machine"
	"outbox-relay/migrations"
)

// What three hundred tables cost, and one: a start, the relay's memory, and the recorder's backend for each event, where
// all events go into one table, and where each transaction has one in each of a hundred.
func BenchmarkTables(b *testing.B) {
	for _, tables := range []int{1, 300} {
		b.Run(fmt.Sprint(tables), func(b *testing.B) {
			s := setup(b)
			s.env["OUTBOX_TABLE"] = "public.events,tenant_*.events"
			into := []string{"public.events"}
			config, err := pgx.ParseConfig(s.url)
			s.must(err)
			for i := range tables - 1 {
				schema := fmt.Sprintf("tenant_%d", i+1)
				s.exec(`create schema ` + schema)
				s.must(migrations.Up(b.Context(), config, migrations.Target{Schema: schema, Table: "events", Publication: "outbox_relay"}, slog.New(slog.DiscardHandler)))
				into = append(into, schema+".events")
			}
			s.serveMetrics()
			r := s.start(noWindow)
			r.WaitLog("msg=streaming") // with a new slot

			var started time.Duration
			var memory int64
			var one, spread time.Duration
			for range b.N {
				r.Terminate()
				began := time.Now()
				r = s.start(noWindow)
				r.WaitLog("msg=streaming")
				started += time.Since(began)
				one += s.recording(into[:1])
				if tables > 1 {
					spread += s.recording(into[:100])
				}
				resident, err := machine.Resident.Of(r.Pid())
				s.must(err)
				memory += resident
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(started.Seconds()*1000/float64(b.N), "ms-to-start")
			b.ReportMetric(float64(memory)/float64(b.N)/(1<<20), "MiB")
			b.ReportMetric(float64(one.Nanoseconds())/1000/float64(b.N), "us/event")
			b.ReportMetric(float64(spread.Nanoseconds())/1000/float64(b.N), "us/event-spread")
		})
	}
}

// recording returns the CPU time for each event that the recorder's backend needs while 200 transactions insert 100 events each,
// into these tables by turns.
func (b *bundle) recording(into []string) time.Duration {
	const transactions = 200
	cpu := func() time.Duration {
		used, err := machine.ProcessCPU(b.count(`select pid from pg_stat_activity where application_name = 'outbox-relay recorder' and datname = current_database()`))
		b.must(err)
		return used
	}
	before, recorded := cpu(), b.metric("outbox_relay_events_recorded_total")
	for range transactions {
		var sql strings.Builder
		for j := range 100 {
			fmt.Fprintf(&sql, `insert into %s (aggregate_type, event_type, payload) values ('order', 'created', '{}');`, into[j%len(into)])
		}
		b.exec(`do $$ begin ` + sql.String() + ` end $$`)
	}
	testenv.Eventually(b, "every row recorded", func() bool { return b.metric("outbox_relay_events_recorded_total") == recorded+100*transactions })
	return (cpu() - before) / (100 * transactions)
}
