package pipeline

import (
	"log/slog"
	"testing"

	"outbox-relay/internal/relay/telemetry"

	"github.com/prometheus/client_golang/prometheus"
)

func TestBackfillProgress(t *testing.T) {
	metrics := telemetry.NewMetrics(prometheus.NewRegistry())
	p := newBackfillProgress(telemetry.Reporter{Log: slog.New(slog.DiscardHandler), Metrics: metrics}, nil, 5)
	require := func(wantLeft int64) {
		t.Helper()
		rows := metrics.Totals.Backfill.Load()
		if left := metrics.Totals.BackfillLeft.Load(); rows != 5 || left != wantLeft {
			t.Errorf("%d of %d rows are left, want %d of 5", left, rows, wantLeft)
		}
	}
	require(5)
	p.add(2)
	require(3)
	// Publishing more rows than the total must not make the remaining count negative.
	p.add(4)
	require(0)
	p.end()
	require(0)
}
