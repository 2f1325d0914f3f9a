package relay

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/postgres"
	"outbox-relay/outbox"
)

// rowWriter writes the outcomes of events to their rows, together with the checkpoint. If the application
// holds a row locked, or Postgres refuses to change it, the outcome becomes a leftover: a row in
// outbox_relay_leftovers that is tried again. So no single row ever stops the checkpoint. Only the
// recorder's goroutine uses it.
type rowWriter struct {
	db        *database // the recorder's connection
	report    reports
	refusals  refusals          // how many outcomes one statement may write
	leftovers leftovers         // how far the present pass over the leftovers is
	faulty    checkpoint.Tables // the session leaves their rows alone
	// unavailable has the tables that were locked or gone at the last attempt, and when the next one is due.
	unavailable map[string]time.Time
}

// unavailablePause is how long a table is left alone after it has made the others wait for its lock.
const unavailablePause = 3 * time.Second

func newRowWriter(db *database, report reports) rowWriter {
	w := rowWriter{db: db, report: report, faulty: checkpoint.Tables{}, unavailable: map[string]time.Time{},
		leftovers: leftovers{waiting: 1}} // not known: look
	for _, m := range db.tables.Members {
		if m.Fault != nil {
			w.faulty[m.Table.String()] = true
		}
	}
	return w
}

// untouchedTables returns the tables that no statement is to name at present.
func (w *rowWriter) untouchedTables() checkpoint.Tables {
	tables := maps.Clone(w.faulty)
	for name, due := range w.unavailable {
		if time.Now().Before(due) {
			tables[name] = true
		}
	}
	return tables
}

// noteUnavailable reports whether the error says that one of several tables is unavailable, and pauses that table.
func (w *rowWriter) noteUnavailable(err error) bool {
	var of *checkpoint.TableError
	if !errors.As(err, &of) || !postgres.IsTableUnavailable(err) {
		return false
	}
	w.unavailable[of.Table] = time.Now().Add(unavailablePause)
	w.report.causes.unwritten.Again("a table is locked or was changed: its outcomes wait in outbox_relay_leftovers", "table", of.Table, "error", because(err),
		"remedy", "if this lasts, end the transaction that holds the lock, or run `outbox-relay doctor`")
	w.report.causes.unwritten.Lapse("Postgres accepts outcomes again")
	return true
}

// isFailing reports whether outcomes wait because the last write to one of several tables failed.
func (w *rowWriter) isFailing(table outbox.Table) bool {
	_, unavailable := w.unavailable[table.String()]
	return w.leftovers.waiting > 0 && (unavailable || w.refusals.tables[table.String()] != nil)
}

// record moves the checkpoint and writes the outcomes of its events. written is false if Postgres has
// refused one of the rows: nothing was written then, and a smaller batch is to be tried.
func (w *rowWriter) record(ctx context.Context, a checkpoint.Advance, items []tracker.Item) (written bool, err error) {
	held := w.refusals.hold(time.Now())
	maps.Copy(held, w.untouchedTables())
	for {
		recorded, err := w.db.store.Advance(ctx, a, checkpoint.Outcomes{Items: items, Hold: held})
		table, refused := refusedBy(err)
		switch {
		case err == nil:
			w.wrote(items, held)
			w.tell(recorded, len(items))
			if n := recorded.Answered(); n > 0 && a.Batch.Source != record.Replay {
				w.report.log.Info("rows deleted or no longer pending: no outcome written", "rows", n)
			}
			return true, nil
		case !held[table] && w.noteUnavailable(err):
			held[table] = true
			continue
		case !refused || held[table]:
			return false, err
		}
		w.report.refusal(err)
		if !w.refusals.refused(table, len(items), time.Now()) {
			return false, nil
		}
		held[table] = true
	}
}

// wrote notes which tables took their rows.
func (w *rowWriter) wrote(items []tracker.Item, held checkpoint.Tables) {
	if len(items) == 0 || held[""] {
		return
	}
	took := []string{""}
	if len(w.refusals.tables) > 0 {
		ids := make([]string, len(items))
		for i, item := range items {
			ids[i] = string(item.ID)
		}
		for _, part := range w.db.table.Parts(ids) {
			if name := part.Table.String(); !held[name] {
				took = append(took, name)
			}
		}
	}
	w.refusals.written(took...)
}

// tell counts and logs what a statement did to the rows.
func (w *rowWriter) tell(recorded checkpoint.Recorded, events int) {
	w.report.metrics.recordedOutcomes(events)
	if recorded.Unchanged > 0 {
		w.report.refusal(errors.New(unchanged))
	}
	if n := recorded.Locked() + recorded.Misplaced + recorded.Unchanged + recorded.Held; n > 0 {
		w.leftovers.add(n)
		w.report.metrics.leftovers.Add(float64(n))
	}
	if n := recorded.Locked(); n > 0 {
		w.report.log.Info("rows locked by the application: outcomes are written later", "rows", n)
	}
	if n := recorded.Misplaced; n > 0 {
		w.report.log.Info("rows not in the partition that their id implies: searching all partitions", "rows", n)
	}
	if recorded.Kept > 0 {
		w.report.log.Warn("parked events whose rows are gone are kept in full in outbox_relay_leftovers", "events", recorded.Kept)
	}
}

// leftovers is how far the present pass over the waiting outcomes is. Each pass goes through all of them in
// the order of their ids, so that none has to wait behind rows that stay locked.
type leftovers struct {
	waiting int       // an estimate of how many wait, correct after each pass; 0: none, so there is no pass
	after   string    // the pass has tried everything up to this id; empty: it begins
	left    int       // how many that the pass has tried still wait
	added   int       // how many were added since the pass began
	swept   time.Time // when the last step was
}

// leftoversStep is how many outcomes one statement writes.
const leftoversStep = 1000

// add records that n outcomes became leftovers.
func (l *leftovers) add(n int) {
	l.waiting += n
	l.added += n
}

// step records a step of the pass: of batch, done outcomes no longer wait. last says that the pass ends
// here.
func (l *leftovers) step(batch []checkpoint.Leftover, done int, last bool) {
	l.left += len(batch) - done
	if !last {
		l.after = batch[len(batch)-1].ID
		return
	}
	l.waiting = l.left + l.added
	l.after, l.left, l.added = "", 0, 0
}

// sweep makes one step of the pass, at most once per checkEvery.
func (w *rowWriter) sweep(ctx context.Context) error {
	l := &w.leftovers
	if l.waiting == 0 || time.Since(l.swept) < checkEvery {
		return nil
	}
	l.swept = time.Now()
	batch, last, err := w.db.store.NextLeftovers(ctx, l.after, leftoversStep)
	if err != nil {
		return err
	}
	done, err := w.write(ctx, batch)
	if err != nil {
		return err
	}
	l.step(batch, done, last)
	return w.countRefused(ctx)
}

// refusedAlone is how many single rows Postgres may refuse in a row before the rest of the batch is left
// alone, too: then it probably refuses all of them.
const refusedAlone = 4

// write writes leftovers whose rows are free, and returns how many no longer wait. Each table is tried by itself: one that
// refuses everything holds up no other.
func (w *rowWriter) write(ctx context.Context, batch []checkpoint.Leftover) (done int, err error) {
	var ids []string
	byID := map[string]checkpoint.Leftover{}
	for _, l := range batch {
		if !l.Refused {
			ids = append(ids, l.ID)
			byID[l.ID] = l
		}
	}
	untouched := w.untouchedTables()
	for _, of := range w.db.table.Parts(ids) {
		if untouched[of.Table.String()] {
			continue
		}
		delete(w.unavailable, of.Table.String())
		var own []checkpoint.Leftover
		for _, id := range of.IDs {
			own = append(own, byID[of.Known(id)])
		}
		n, err := w.writeTable(ctx, own)
		if done += n; err != nil && !w.noteUnavailable(err) {
			return done, err
		}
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
		case !refuses(err):
			return done, err
		case len(part) > 1:
			half := len(part) / 2
			parts = slices.Insert(parts, 0, part[:half], part[half:])
			continue
		}
		w.report.refusal(err)
		if alone++; alone == refusedAlone {
			part, parts = slices.Concat(append(parts, part)...), nil
		}
		ids := make([]string, len(part))
		for i, l := range part {
			ids[i] = l.ID
		}
		if err := w.db.store.NoteRefused(ctx, ids, because(err)); err != nil {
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
	done, same, err := w.db.store.WriteLeftovers(ctx, batch)
	if err == nil && len(same) > 0 {
		w.report.refusal(errors.New(unchanged))
		err = w.db.store.NoteRefused(ctx, same, unchanged)
	}
	return done, err
}
