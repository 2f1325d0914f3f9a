package recording

import (
	"context"
	"maps"
	"slices"
	"time"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
)

// leftovers is how far the present pass over the waiting outcomes is. Each pass goes through all of them in
// the order of their ids, so that none has to wait behind rows that stay locked.
type leftovers struct {
	waiting int    // an estimate of how many wait, correct after each pass; 0: none, so there is no pass
	after   string // the pass has tried everything up to this id; empty: it begins
	left    int    // how many that the pass has tried still wait
	// retriesRefused says that this pass also tries the outcomes that Postgres has refused lately.
	retriesRefused bool
	added          int // how many were added since the pass began
}

// leftoversStep is how many outcomes one statement writes.
const leftoversStep = 1000

// add records that n outcomes became leftovers.
func (l *leftovers) add(n int) {
	l.waiting += n
	l.added += n
}

// noteStep records a step of the pass: of batch, done outcomes no longer wait. last says that the pass ends
// here.
func (l *leftovers) noteStep(batch []checkpoint.Leftover, done int, last bool) {
	l.left += len(batch) - done
	if !last {
		l.after = batch[len(batch)-1].ID
		return
	}
	l.waiting = l.left + l.added
	l.after, l.left, l.added = "", 0, 0
}

// WriteLeftovers is the step of the job that writes waiting outcomes to their rows.
func (r *Recorder) WriteLeftovers(ctx context.Context) (time.Duration, error) {
	return checkEvery, r.Maintain(ctx, "leftovers", func(ctx context.Context, _ *endpoints.Database) error {
		err := r.rows.writeNextLeftovers(ctx)
		r.shared.rowsWaiting.Store(int64(r.rows.leftovers.waiting))
		if r.rows.leftovers.waiting == 0 {
			clear(r.rows.unavailable)
		}
		r.report.Board.ClearOthers(problem.TableUnavailable, slices.Collect(maps.Keys(r.rows.unavailable))...)
		return err
	})
}

// writeNextLeftovers makes one step of the pass.
func (w *rowWriter) writeNextLeftovers(ctx context.Context) error {
	l := &w.leftovers
	if l.after == "" {
		l.retriesRefused = w.retryAsked.Swap(false)
	}
	if l.waiting == 0 {
		return nil
	}
	batch, last, err := w.db.Store.NextLeftovers(ctx, l.after, leftoversStep)
	if err != nil {
		return err
	}
	done, err := w.writeLeftovers(ctx, batch)
	if err != nil {
		return err
	}
	l.noteStep(batch, done, last)
	return w.countRefused(ctx)
}

// refusedAlone is how many single rows Postgres may refuse in a row before the rest of the batch is left
// alone, too: then it probably refuses all of them.
const refusedAlone = 4

// writeLeftovers writes leftovers whose rows are free, and returns how many no longer wait. Each table is tried by itself: one that
// refuses everything holds up no other.
func (w *rowWriter) writeLeftovers(ctx context.Context, batch []checkpoint.Leftover) (done int, err error) {
	var ids []string
	byID := map[string]checkpoint.Leftover{}
	for _, l := range batch {
		if !l.Refused || w.leftovers.retriesRefused {
			ids = append(ids, l.ID)
			byID[l.ID] = l
		}
	}
	untouched := w.untouchedTables()
	for _, of := range w.db.Table.Parts(ids) {
		if untouched[""] || untouched[of.Table.String()] {
			continue
		}
		delete(w.unavailable, "")
		delete(w.unavailable, of.Table.String())
		var own []checkpoint.Leftover
		for _, id := range of.IDs {
			own = append(own, byID[of.Known(id)])
		}
		n, err := w.writeTable(ctx, own)
		done += n
		if err == nil {
			continue
		}
		if !w.noteUnavailable(err) {
			return done, err
		}
		w.suspendOtherLocked(ctx, ids, err)
		untouched = w.untouchedTables()
	}
	return done, nil
}

// writeTable does that for one table. If Postgres refuses a part, it is halved until the refused rows are alone; these are then
// left alone for a while.
func (w *rowWriter) writeTable(ctx context.Context, batch []checkpoint.Leftover) (done int, err error) {
	alone := 0
	for parts := [][]checkpoint.Leftover{batch}; len(parts) > 0; {
		part := parts[0]
		parts = parts[1:]
		n, err := w.writePart(ctx, part)
		done += n
		switch {
		case err == nil:
			alone = 0
			continue
		case !errclass.Of(err).Is(errclass.RowsRefused):
			return done, err
		case len(part) > 1:
			half := len(part) / 2
			parts = slices.Insert(parts, 0, part[:half], part[half:])
			continue
		}
		w.report.RowsRefused(err)
		if alone++; alone == refusedAlone {
			part, parts = slices.Concat(append(parts, part)...), nil
		}
		ids := make([]string, len(part))
		for i, l := range part {
			ids[i] = l.ID
		}
		if err := w.db.Store.NoteRefused(ctx, ids, errclass.Summarize(err)); err != nil {
			return done, err
		}
	}
	return done, nil
}

// writePart writes leftovers in one statement. A row that it doesn't change, without an error, counts as
// refused.
func (w *rowWriter) writePart(ctx context.Context, batch []checkpoint.Leftover) (done int, err error) {
	if len(batch) == 0 {
		return 0, nil
	}
	done, same, err := w.db.Store.WriteLeftovers(ctx, batch)
	if err == nil && len(same) > 0 {
		w.report.RowsRefused(errclass.ErrUnchanged)
		err = w.db.Store.NoteRefused(ctx, same, errclass.ErrUnchanged.Error())
	}
	return done, err
}

// countRefused exports how many of the waiting rows Postgres refuses, so that alerts can tell them from locked ones.
func (w *rowWriter) countRefused(ctx context.Context) (err error) {
	var progress checkpoint.Progress
	if w.leftovers.waiting > 0 {
		progress, err = w.db.Store.Progress(ctx)
	}
	if err == nil {
		w.report.Metrics.RowsRefused.Set(float64(progress.Refused))
	}
	return err
}
