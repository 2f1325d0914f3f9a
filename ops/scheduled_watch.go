package ops

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"

	"outbox-relay/internal/base/wait"
	"outbox-relay/outbox"
)

// scheduledPause is the least time between two counts of the scheduled rows.
const scheduledPause = 10 * time.Second

// scheduledWatch keeps the number of scheduled rows for the page and the metrics, as consumerWatch keeps its list. It
// counts as status does, so its cost doesn't grow with the table. Safe for concurrent use.
type scheduledWatch struct {
	admin  Admin
	wanted chan struct{}
	latest atomic.Pointer[int64] // nil before the first count, and after one that has failed
}

func newScheduledWatch(admin Admin) *scheduledWatch {
	admin.onlyReads, admin.inspects = true, true
	w := &scheduledWatch{admin: admin, wanted: make(chan struct{}, 1)}
	if admin.Table.Columns.DueAt == "" {
		w.latest.Store(new(int64))
	}
	return w
}

// run counts until ctx ends. Without a due column, it returns at once.
func (w *scheduledWatch) run(ctx context.Context) {
	for w.admin.Table.Columns.DueAt != "" {
		select {
		case <-ctx.Done():
			return
		case <-w.wanted:
		}
		began := time.Now()
		w.latest.Store(w.admin.countScheduled(ctx))
		_ = wait.For(ctx, max(scheduledPause, min(restShare*time.Since(began), 10*time.Minute))) // the loop ends with ctx
	}
}

// countScheduled returns nil if the rows can't be counted. The survey and status say why.
func (a Admin) countScheduled(ctx context.Context) (scheduled *int64) {
	settings := outbox.CensusSettings()
	settings["application_name"] = "outbox-relay survey"
	_ = a.use(ctx, settings, func(conn *pgx.Conn) (err error) {
		if _, a.Table, err = readTableProblems(ctx, conn, a.Table); err != nil {
			return err
		}
		census, err := a.census(ctx, conn, time.Time{})
		if err == nil {
			scheduled = &census.Scheduled
		}
		return err
	})
	return scheduled
}

// get returns the last count, and asks for the next one.
func (w *scheduledWatch) get() *int64 {
	select {
	case w.wanted <- struct{}{}:
	default:
	}
	return w.latest.Load()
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
