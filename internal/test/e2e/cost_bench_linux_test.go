package e2e

import (
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
)

// BenchmarkLoadOnPostgres reports the CPU of all the relay's sessions in Postgres at a steady rate, in percent of a core.
// An iteration is a second. RELEASE names a commit to measure in place of this checkout.
func BenchmarkLoadOnPostgres(b *testing.B) {
	const marksPerHour = 19 * 3600
	inserts := []string{"FOLLOW=inserts", "COLUMN_DUE_AT="}
	for _, c := range []struct {
		name          string
		rates         []int // events per second
		partitions    int
		snapshotHours int
		variables     []string
	}{
		{name: "inserts", rates: []int{20, 200, 2000}, variables: inserts},
		{name: "inserts, partitions", rates: []int{20, 200}, partitions: 90, variables: inserts},
		{name: "rows", rates: []int{20, 200, 2000}},
		{name: "rows, partitions", rates: []int{20, 200}, partitions: 90},
		{name: "rows, partitions by an unknown key", rates: []int{20, 200}, partitions: 90, variables: []string{"COLUMN_CREATED_AT="}},
		{name: "rows, snapshot", rates: []int{20}, snapshotHours: 12},
	} {
		for _, perSecond := range c.rates {
			b.Run(fmt.Sprint(c.name, "/", perSecond), func(b *testing.B) {
				binary := testenv.RelayBinary(b)
				if release := os.Getenv("RELEASE"); release != "" {
					binary = testenv.ReleaseBinary(b, release)
				}
				g := setupGuestOn(b, testenv.OwnPostgres(b, nil), scale{rows: 25_000, partitions: c.partitions}.createSQL(),
					slices.Concat(scaledVariables, c.variables, []string{"LOG_LEVEL=info"})...)
				requireEnd(b, testenv.StartBinary(b, binary, g.with(g.asOwner()), "migrate", "--grant-relay", g.role), 0)
				start := func() *testenv.Relay {
					r := testenv.StartBinary(b, binary, g.env)
					r.WaitLog("msg=streaming")
					g.insertForASecond(perSecond)
					return r
				}
				if c.snapshotHours > 0 {
					requireLeaves(b, start())
					g.ageCheckpoint(c.snapshotHours * marksPerHour)
				}
				start()
				before := g.readRelayCPU()
				for b.Loop() {
					g.insertForASecond(perSecond)
				}
				b.ReportMetric(100*(g.readRelayCPU()-before).Seconds()/b.Elapsed().Seconds(), "%core")
				b.ReportMetric(float64(g.count(`select pg_table_size('outbox_relay.outbox_relay_checkpoints')`))/(1<<20), "checkpoint-MiB")
			})
		}
	}
}

// insertForASecond commits so many events, evenly spread and each in its own transaction.
func (g guest) insertForASecond(events int) {
	began := time.Now()
	for i := range events {
		g.exec(`insert into box default values`)
		time.Sleep(time.Until(began.Add(time.Duration(i+1) * time.Second / time.Duration(events))))
	}
}

// readRelayCPU returns the CPU time of the relay's sessions, except the survey's, which come and go.
func (g guest) readRelayCPU() (total time.Duration) {
	pids, err := postgres.Value[[]int](g.Context(), g.sql, `select array_agg(pid) from pg_stat_activity
		where usename = $1 and application_name not in ('outbox-relay survey', 'outbox-relay command')`, g.role)
	g.must(err)
	for _, pid := range pids {
		statistics, err := os.ReadFile(fmt.Sprintf("/proc/%d/schedstat", pid))
		g.must(err)
		var used time.Duration
		_, err = fmt.Sscan(string(statistics), &used)
		g.must(err)
		total += used
	}
	return total
}
