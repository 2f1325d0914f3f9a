package ops

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/ops/facts"
)

// rowsWatch keeps the numbers of rows for the page and the metrics, as consumerWatch keeps its list. It
// counts as status does, so its cost doesn't grow with the table. Safe for concurrent use.
type rowsWatch struct {
	hasDueColumn bool
	count        *cache[*RowsStatus] // its value is nil before the first count
}

func newRowsWatch(admin Admin) *rowsWatch {
	var pacer loadPacer
	count := newCache(func(ctx context.Context) (*RowsStatus, time.Duration) { return admin.countRows(ctx, &pacer) })
	return &rowsWatch{hasDueColumn: admin.Table.Columns.DueAt != "", count: count}
}

// countRows returns only an error's text if the rows can't be counted. Only the time of counting prolongs the
// rest, so that the numbers return soon after an outage.
func (a Admin) countRows(ctx context.Context, pacer *loadPacer) (_ *RowsStatus, rest time.Duration) {
	rest = minSurveyPause
	if a.Postgres == nil { // Serving doesn't require an Admin
		return &RowsStatus{Error: new("the page has no connection to Postgres")}, rest
	}
	var status Status
	err := a.inspect(ctx, surveySettings(), func(f *facts.Set) error {
		progress, err := f.Progress(ctx)
		if err != nil {
			return err
		}
		status.At = progress.At
		began := time.Now()
		err = status.readRows(ctx, f)
		rest = pacer.chooseRest(began, f.QueryTime)
		return err
	})
	if err != nil {
		return &RowsStatus{Error: new(quote.HideValues(err.Error()))}, rest
	}
	if status.Rows.Error != nil {
		status.Rows.Error = new(quote.HideValues(*status.Rows.Error))
	}
	return &status.Rows, rest
}

// peekScheduled returns the last count of the scheduled rows, or nil, and asks for the next one.
func (w *rowsWatch) peekScheduled() *int64 {
	if !w.hasDueColumn {
		return new(int64)
	}
	if rows := w.count.peek(); rows != nil {
		return rows.Scheduled
	}
	return nil
}

var rowsScheduled = prometheus.NewDesc("outbox_relay_rows_scheduled", "Rows that are not due yet; an estimate for a large table.", nil, nil)

// Describe implements prometheus.Collector.
func (w *rowsWatch) Describe(descriptions chan<- *prometheus.Desc) {
	descriptions <- rowsScheduled
}

// Collect implements prometheus.Collector.
func (w *rowsWatch) Collect(metrics chan<- prometheus.Metric) {
	if n := w.peekScheduled(); n != nil {
		metrics <- prometheus.MustNewConstMetric(rowsScheduled, prometheus.GaugeValue, float64(*n))
	}
}
