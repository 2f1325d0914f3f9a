package lateness

import (
	"strings"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/problem"
)

func at(second int) time.Time { return time.Unix(1e9+int64(second), 0) }

func TestReadings(t *testing.T) {
	for _, skew := range []int{-3600, 0, 3600} {
		commit := func(second int) time.Time { return at(second + skew) }
		probe := func(second int, flushed pglogrepl.LSN, spilledMiB int64) Probe {
			return Probe{At: at(second), Clock: commit(second), Flushed: flushed, SpilledBytes: spilledMiB << 20}
		}
		behind := []Probe{probe(0, 10, 7), probe(160, 20, 7), probe(195, 30, 7)}
		// Each case is measured at second 200.
		for _, c := range []struct {
			name     string
			probes   []Probe
			progress Progress
			clues    Clues
			want     string
		}{
			{name: "idle", probes: behind[:1], progress: Progress{Read: 10}},
			{name: "new WAL after a long rest", probes: []Probe{probe(0, 10, 0), probe(199, 20, 0)}, progress: Progress{Read: 10}},
			{name: "young event", probes: behind, progress: Progress{Read: 30, OldestCommit: commit(171)}},
			{name: "caught up after a late ack", probes: behind, progress: Progress{Read: 20, LastAck: Ack{at(190), commit(100)}}},
			{name: "failover to less WAL", probes: []Probe{probe(0, 90, 0), probe(190, 20, 0)}, progress: Progress{Read: 20}},
			{name: "old event", probes: behind, progress: Progress{Read: 30, OldestCommit: commit(126)}, clues: Clues{Unacknowledged: 1},
				want: "events are 1m10s late: the relay waits for acks"},
			{name: "unread WAL", probes: behind, progress: Progress{Read: 19}, want: "40s behind in WAL, so events may be late: the slot delivers slowly"},
			{name: "late ack", probes: behind, progress: Progress{Read: 20, LastAck: Ack{at(199), commit(99)}}, want: "events are 1m40s late"},
			{name: "spill", probes: []Probe{probe(0, 10, 7), probe(150, 15, 57), probe(160, 20, 107)}, progress: Progress{Read: 15}, want: "spilled 100 MiB"},
			{name: "old spill", probes: []Probe{probe(0, 10, 7), probe(50, 15, 57), probe(160, 20, 57)}, progress: Progress{Read: 15}, want: "no known reason"},
			{name: "known cause", probes: behind, clues: Clues{Blocker: &problem.Problem{Kind: problem.Interrupted, Remedy: "start NATS"}, Queued: 50}, want: "publishing is interrupted"},
			{name: "no aggregate id", probes: behind, clues: Clues{Queued: 50, IsTableAsIs: true}, want: "the row's id. Stop all relays cleanly"},
			{name: "busy aggregate", probes: behind, clues: Clues{Queued: 50, HasAggregateID: true}, want: "the same aggregate id"},
			{name: "backfill advances", probes: behind, progress: Progress{Bulk: "backfill", BulkAdvancedAt: at(190)}, want: "a backfill is advancing"},
			{name: "backfill stands", probes: behind, progress: Progress{Bulk: "backfill", BulkAdvancedAt: at(160)}, want: "the relay is 3m20s behind in WAL"},
		} {
			var meter Meter
			for _, p := range c.probes {
				meter.AddProbe(p)
			}
			var got string
			if reading := meter.Measure(at(200), c.progress); reading.IsOverLimit() {
				got = Describe(reading, c.clues).Error()
			}
			if !strings.Contains(got, c.want) || c.want == "" && got != "" {
				t.Errorf("%s, with Postgres's clock %d s ahead: got %q, want %q", c.name, skew, got, c.want)
			}
		}
	}
}

func TestLongOutageKeepsItsAgeInBoundedMemory(t *testing.T) {
	const seconds = 10 * maxProbes
	var meter Meter
	for second := range seconds {
		meter.AddProbe(Probe{At: at(second), Flushed: pglogrepl.LSN(1 + second)})
	}
	if age := meter.Measure(at(seconds), Progress{}).UnreadWAL; age != seconds*time.Second || len(meter.unread) > maxProbes {
		t.Errorf("the age is %s, with %d probes", age, len(meter.unread))
	}
}
