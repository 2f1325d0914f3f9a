package pipeline

import (
	"time"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/base/progress"
	"outbox-relay/internal/relay/telemetry"
)

// backfillRows is how many rows a backfill publishes in one batch.
const backfillRows = 8192

// backfillProgress reports the progress of a backfill to the terminal or the log, and to Status.
type backfillProgress struct {
	shown  *telemetry.Progress
	report telemetry.Reporter
}

func newBackfillProgress(report telemetry.Reporter, terminal *progress.Terminal, total int) *backfillProgress {
	report.Metrics.Totals.Backfill.Store(int64(total))
	report.Metrics.Totals.BackfillLeft.Store(int64(total))
	if total > 0 {
		report.Log.Info("publishing the pending rows of the table", "rows", total)
	}
	return &backfillProgress{shown: telemetry.NewProgress(terminal, "publishing the pending rows of the table", total), report: report}
}

func (b *backfillProgress) add(rows int) {
	p := b.shown
	mustLog := p.Set(p.Done + rows)
	b.report.Metrics.Totals.BackfillLeft.Store(int64(max(0, p.Total-p.Done)))
	perSecond, left := p.Rate()
	if mustLog {
		b.report.Log.Info("publishing the pending rows of the table", "done", p.Done, "rows", p.Total, "rows_per_second", perSecond, "left", left)
	}
}

func (b *backfillProgress) end() {
	b.shown.End()
	b.report.Metrics.Totals.BackfillLeft.Store(0)
	if done := b.shown.Done; done > 0 {
		b.report.Log.Info("published the pending rows of the table", "rows", done, "duration", time.Since(b.shown.Began).Round(time.Millisecond))
	}
}

// publishBacklog publishes the rows that listBacklog has listed, batch by batch, and then records that the backfill is finished.
func (t *tableRows) publishBacklog() error {
	ctx := t.publisher.ctx
	if err := t.publisher.drain(); err != nil {
		return err
	}
	total, err := t.list.RowsLeft(ctx)
	if err != nil {
		return err
	}
	progress := newBackfillProgress(t.report, t.terminal, total)
	defer progress.shown.End()
	for {
		part, err := t.list.Next(ctx)
		if err != nil {
			return err
		}
		if len(part.IDs) == 0 {
			break
		}
		if err := t.publishPart(part, progress); err != nil {
			return err
		}
	}
	err = t.list.Finish(ctx)
	if err == nil {
		progress.end()
	}
	return err
}

func (t *tableRows) publishPart(part checkpoint.BacklogPart, progress *backfillProgress) error {
	b := newBatch(backfillKind, "")
	b.progress = progress
	b.rows.End = t.publisher.position
	b.rows.Part = part.Number
	if err := t.addRows(b, part.IDs); err != nil {
		return err
	}
	return t.beginBatch(b)
}

// listBacklog stores the ids of the rows that the backfill must publish, and then closes the snapshot in which it found them.
// If the relay crashes before the list is complete, the next start deletes the partial list.
func (t *tableRows) listBacklog() error {
	if t.backlog == nil {
		return nil
	}
	ctx := t.publisher.ctx
	rows := 0
	snapshot, err := t.backlog.Snapshot(ctx)
	if err == nil {
		err = t.list.AwaitSnapshot(ctx, snapshot)
	}
	if err != nil {
		return err
	}
	for number := 1; ; number++ {
		ids, err := t.backlog.Next(ctx, backfillRows)
		if err != nil {
			return err
		}
		if len(ids) == 0 {
			break
		}
		rows += len(ids)
		t.publisher.progress.noteAdvance(backfillKind)
		if err := t.list.Add(ctx, checkpoint.BacklogPart{Number: number, IDs: ids}); err != nil {
			return err
		}
	}
	unread := t.backlog.ListUnread()
	t.backlog.Close()
	t.backlog = nil
	return t.list.Complete(ctx, rows, unread)
}
