package ops

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"outbox-relay/ops/internal/facts"
	"outbox-relay/outbox"
)

// scheduledPause is the least time between two counts of the scheduled rows.
const scheduledPause = 10 * time.Second

// scheduledWatch keeps the number of scheduled rows for the page and the metrics, as consumerWatch keeps its list. It
// counts as status does, so its cost doesn't grow with the table. Safe for concurrent use.
type scheduledWatch struct {
	hasDueColumn bool
	count        *cache[*int64] // its value is nil before the first count, and after one that has failed
}

func newScheduledWatch(admin Admin) *scheduledWatch {
	read := func(ctx context.Context) (*int64, time.Duration) {
		began := time.Now()
		count := admin.countScheduled(ctx)
		return count, restAfter(began, scheduledPause)
	}
	return &scheduledWatch{hasDueColumn: admin.Table.Columns.DueAt != "", count: newCache(read)}
}

// countScheduled returns nil if the rows can't be counted. The survey and status say why.
func (a Admin) countScheduled(ctx context.Context) (scheduled *int64) {
	settings := outbox.CensusSettings()
	settings["application_name"] = "outbox-relay survey"
	_ = a.inspect(ctx, settings, func(f *facts.Set) error {
		census, err := f.Census(ctx)
		if err == nil {
			scheduled = &census.Scheduled
		}
		return err
	})
	return scheduled
}

// get returns the last count, and asks for the next one.
func (w *scheduledWatch) get() *int64 {
	if !w.hasDueColumn {
		return new(int64)
	}
	return w.count.peek()
}

var rowsScheduled = prometheus.NewDesc("outbox_relay_rows_scheduled", "Rows that are not due yet; an estimate for a large table.", nil, nil)

// Describe implements prometheus.Collector.
func (w *scheduledWatch) Describe(descriptions chan<- *prometheus.Desc) {
	descriptions <- rowsScheduled
}

// Collect implements prometheus.Collector.
func (w *scheduledWatch) Collect(metrics chan<- prometheus.Metric) {
	if n := w.get(); n != nil {
		metrics <- prometheus.MustNewConstMetric(rowsScheduled, prometheus.GaugeValue, float64(*n))
	}
}
