package e2e

import (
	"testing"
	"time"

	"outbox-relay/internal/test/testenv"
)

// BenchmarkCancelledRows compares a backlog in which every tenth row is cancelled with one in which none is.
func BenchmarkCancelledRows(b *testing.B) {
	const rows = 20_000
	s := setup(b)
	s.env = s.with("FOLLOW=rows", "LOG_LEVEL=info")
	s.migrate()
	s.streaming()
	drain := func(cancelled string) time.Duration {
		want := s.last() + uint64(s.count(`select count(*) from generate_series(1, $1::int) i where (i % 10)::text <> $2`, rows, cancelled))
		s.exec(`begin`)
		s.exec(`insert into events (aggregate_type, event_type, payload) select 'order', 'created', to_jsonb(i % 10) from generate_series(1, $1::int) i`, rows)
		s.exec(`update events set status = 'published', published_at = now() where created_at = now() and payload::text = $1`, cancelled)
		s.exec(`commit`)
		began := time.Now()
		testenv.Eventually(b, "the backlog in the stream", func() bool { return s.last() == want })
		return time.Since(began)
	}
	var plain, mixed time.Duration
	for b.Loop() {
		plain += drain("none")
		mixed += drain("0")
	}
	b.ReportMetric(mixed.Seconds()/plain.Seconds(), "ratio")
	b.ReportMetric(1000*(mixed-plain).Seconds()/float64(b.N*rows/10), "ms/cancelled-row")
}
