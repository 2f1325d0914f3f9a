package relay

import (
	"context"
	"time"

	"github.com/jackc/pgerrcode"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/skipped"
	"outbox-relay/internal/wait"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
)

// tableRows publishes the rows that the slot doesn't bring: retries, replays and the backlog. It runs in
// the reader's goroutine and publishes in batches. A batch is recorded before any of its rows is sent, and
// nothing else is in flight meanwhile. So after a crash only the rows of one known batch, in its order, can
// be in the stream behind the checkpoint.
type tableRows struct {
	publisher *publisher
	recorder  *recorder // lends its connection to read rows and to record batches
	report    reports
	bar       func(what string, total int) Bar // shows a backfill on a terminal; nil: the log does
	backlog   *outbox.Backlog                  // what is still to be listed; nil: the list is complete, or there is no backlog
	backfills bool                             // OUTBOX_BACKFILL: a later backfill can publish pending rows that are skipped now
	number    uint64                           // rows that the backfill has published so far: the ordinal in their messages
}

const (
	batchBytes   = 16 << 20 // the most that is read from the table at a time, so that large payloads don't add up
	backfillPart = 8192     // rows in one part of the backlog's list, which become one batch
)

// request publishes the rows that a request names, and returns when that is recorded. It leaves out a row
// whose state has changed since it was asked for: somebody may have retried it again, and the later request
// counts. end is the position of the last row in the order of commits.
func (t *tableRows) request(end event.Position, xid uint32, r event.Request) error {
	p := t.publisher
	if err := p.drain(); err != nil {
		return err
	}
	if err := t.recorder.visible(p.ctx, xid, func(context.Context, *database) error { return nil }); err != nil {
		return err
	}
	var states map[string]outbox.RowState
	postponed, err := t.readOrPostpone(r.IDs[0], r.Run != "", func(ctx context.Context, db *database) (err error) {
		states, err = db.table.RowStates(ctx, db.sql, r.IDs)
		return err
	})
	if postponed {
		return p.skipRequest(end, xid)
	}
	// An id may be no text of this database, and the others don't wait for the replay of a table that isn't granted.
	if outbox.Unprintable(err) || t.recorder.conn.db.failsAlone(err) {
		t.ignoreRequest(err, end)
		t.recorder.skips.add(skipped.Skip{Reason: skipped.Request, Position: end})
		return p.skipRequest(end, xid)
	}
	if err != nil {
		return err
	}
	batch := record.TableBatch{Source: record.Retry, Run: r.Run, End: end}
	if r.Run != "" {
		batch.Source = record.Replay
	}
	for i, id := range r.IDs {
		if state, ok := states[id]; ok && (r.Run != "" || state.Status == "pending" && state.Attempts == r.Attempts[i]) {
			batch.IDs = append(batch.IDs, id)
		}
	}
	t.reportRequest(batch, len(r.IDs)-len(batch.IDs))
	if len(batch.IDs) == 0 {
		return p.skipRequest(end, xid)
	}
	if err := p.chain.Refresh(p.ctx); err != nil { // what did not fit may fit now
		return err
	}
	if err := t.announce(batch); err != nil {
		return err
	}
	return t.publish(batch, nil)
}

// readOrPostpone runs read, which reads rows of the table of this id. If that one of several tables can't be read,
// its pending rows are left to a later backfill. No backfill finds the rows of a replay, so that waits for a lock.
func (t *tableRows) readOrPostpone(id string, isReplay bool, read func(context.Context, *database) error) (postponed bool, err error) {
	for {
		var skipped, locked bool
		err := t.recorder.do(t.publisher.ctx, func(ctx context.Context, db *database) error {
			err := read(ctx, db)
			if !db.failsAlone(err) {
				return db.explainTypes(ctx, err)
			}
			if changed := db.tables.CheckCatalog(ctx); changed != nil {
				return changed
			}
			if locked = postgres.HasCode(err, pgerrcode.LockNotAvailable) && (isReplay || !t.backfills); locked {
				return nil
			}
			if skipped = !isReplay; skipped {
				return db.tables.Postpone(ctx, db.table.Parts([]string{id})[0].Table, err)
			}
			return err
		})
		if err != nil || !locked {
			return err == nil && skipped, err
		}
		t.report.causes.joined.Again("all tables wait for requested rows of a locked table", "id", id, "remedy", "end the transaction that holds the lock: pg_locks has its process id")
		t.report.causes.joined.Lapse("no more events wait for their table")
	}
}

// reportRequest logs how many rows of a request are published, and how many are left out.
func (t *tableRows) reportRequest(b record.TableBatch, leftOut int) {
	if len(b.IDs) > 0 {
		t.report.log.Info("publishing requested rows", "source", string(b.Source), "events", len(b.IDs), "position", b.End.String(), "run", b.Run)
	}
	if leftOut > 0 {
		t.report.metrics.unmatched.Add(float64(leftOut))
		t.report.log.Warn("skipped requested rows: deleted or changed since",
			"source", string(b.Source), "left_out", leftOut, "position", b.End.String(), "run", b.Run)
	}
}

// ignoreRequest reports a request that can't be read, or doesn't prove the right to ask. It is skipped, so
// that nobody can stop the relay with one.
func (t *tableRows) ignoreRequest(err error, at event.Position) {
	t.report.metrics.unmatched.Inc()
	t.report.log.Warn("ignored a request to publish rows", "error", err, "commit_lsn", at.Commit.String())
}

// announce records which rows are published next. It must return before any of them is sent.
func (t *tableRows) announce(b record.TableBatch) error {
	return t.recorder.do(t.publisher.ctx, func(ctx context.Context, db *database) error {
		t.recorder.batch = b
		return db.store.Announce(ctx, b)
	})
}

// finish publishes the rest of a batch that an earlier session has announced.
func (t *tableRows) finish(b record.TableBatch) error {
	err := t.recorder.do(t.publisher.ctx, func(context.Context, *database) error {
		t.recorder.batch = b
		return nil
	})
	if err != nil {
		return err
	}
	t.report.log.Info("resuming an unfinished batch of rows from the table", "source", string(b.Source), "events", len(b.Left()))
	return t.publish(b, nil)
}

// publish publishes the rest of an announced batch, and returns when all of it is recorded. In addition to
// the window it holds at most about batchBytes of rows. progress may be nil.
func (t *tableRows) publish(b record.TableBatch, progress *backfillProgress) error {
	t.publisher.source = b.Source
	for place := b.Done; place < len(b.IDs); {
		rows, n, err := t.read(b.IDs[place:])
		if err != nil {
			return err
		}
		for end := place + n; place < end; place++ {
			if err := t.publishRow(b, place, rows[b.IDs[place]]); err != nil {
				return err
			}
		}
		if progress != nil {
			progress.add(n)
		}
	}
	if err := t.publisher.drain(); err != nil {
		return err
	}
	t.publisher.source = "" // nothing of it is under way any more
	return nil
}

// read reads the rows of the first ids, as many as batchBytes allows, and returns for how many ids it did.
// An id without a row, or whose event is known to be stored, is missing in the map.
func (t *tableRows) read(ids []string) (map[string]*outbox.Row, int, error) {
	var rows map[string]*outbox.Row
	var n int
	if parked := t.publisher.barrier.bytes; parked > barrierBytes { // the next row may be as large
		if err := t.publisher.awaitBarrier(); err != nil {
			return nil, 0, err
		}
		collectGarbageFor(parked)
	}
	t.publisher.chain.Flush() // what is published does not wait for Postgres
	postponed, err := t.readOrPostpone(ids[0], t.publisher.source == record.Replay, func(ctx context.Context, db *database) (err error) {
		rows, n, err = db.table.WithMaxBytes(t.publisher.chain.LargestEvent()).FirstRows(ctx, db.sql, ids, batchBytes)
		if err != nil || t.recorder.rows.leftovers.waiting == 0 || t.publisher.source == record.Replay {
			return err
		}
		// A copy may have landed since the batch was announced, and its row be locked.
		stored, err := db.store.StoredLeftovers(ctx, ids[:n])
		for _, id := range stored {
			delete(rows, id)
		}
		return err
	})
	if t.publisher.source == record.Replay && t.recorder.conn.db.failsAlone(err) {
		t.ignoreRequest(err, t.publisher.position)
		t.recorder.skips.add(skipped.Skip{Reason: skipped.Request, Position: t.publisher.position})
		return nil, len(ids), nil
	}
	if err != nil { // the recorder may still be at it
		return nil, 0, err
	}
	if postponed { // a batch has rows of only one table
		return nil, len(ids), nil
	}
	return rows, n, nil
}

// publishRow publishes the row at one place of a batch. It skips a row that was deleted or changed since
// the batch was announced. Only the last place has the batch's end as its position in the tracker: the
// checkpoint must not pass the request before all of its rows are done.
func (t *tableRows) publishRow(b record.TableBatch, place int, row *outbox.Row) error {
	p, at := t.publisher, t.publisher.position
	if place == len(b.IDs)-1 {
		at = b.End
	}
	var aggregateType []byte // of a row that is gone nobody knows it
	if row != nil {
		aggregateType = row.Event.AggregateType
	}
	position := t.position(b, place) // counted also where the stream has the event already
	index, stored, err := p.add(at, 0, []byte(event.MessageID(b.IDs[place], b.Run)), aggregateType)
	if err != nil || stored {
		return err
	}
	if row == nil || b.Run == "" && !row.Pending() {
		return p.skip(index)
	}
	e := &row.Event
	e.Run, e.Position = b.Run, position
	if row.Unprintable != "" {
		return p.reject(index, e, row.Unprintable)
	}
	return p.publish(index, e)
}

// position returns the position that the message shows. Rows of the backlog have no LSN, and are numbered.
func (t *tableRows) position(b record.TableBatch, place int) event.Position {
	if b.Source == record.Backfill {
		t.number++
		return event.Position{Ordinal: t.number}
	}
	return event.Position{Commit: b.End.Commit, Ordinal: b.End.Ordinal - uint64(len(b.IDs)-1-place)}
}

// backfill publishes the rows of the backlog's list, part by part, and then ends the backfilling phase.
func (t *tableRows) backfill() error {
	ctx := t.publisher.ctx
	if err := t.publisher.drain(); err != nil {
		return err
	}
	var total int
	err := t.recorder.do(ctx, func(ctx context.Context, db *database) (err error) {
		total, _, err = db.store.BacklogLeft(ctx)
		return err
	})
	if err != nil {
		return err
	}
	progress := newBackfillProgress(t.report, t.bar, total)
	defer progress.shown.end()
	for more := true; more; {
		if more, err = t.backfillPart(progress); err != nil {
			return err
		}
	}
	err = t.recorder.do(ctx, func(ctx context.Context, db *database) error { return db.store.Backfilled(ctx) })
	if err == nil {
		progress.end()
	}
	return err
}

// backfillPart publishes the next part of the list. more is false if there is none left.
func (t *tableRows) backfillPart(progress *backfillProgress) (more bool, err error) {
	batch := record.TableBatch{Source: record.Backfill, End: t.publisher.position}
	err = t.recorder.do(t.publisher.ctx, func(ctx context.Context, db *database) error {
		part, err := db.store.NextBacklog(ctx)
		batch.Part, batch.IDs = part.Number, part.IDs
		return err
	})
	if err != nil || len(batch.IDs) == 0 {
		return false, err
	}
	if err := t.announce(batch); err != nil {
		return false, err
	}
	return true, t.publish(batch, progress)
}

// listBacklog records which rows the backfill publishes, and then closes the snapshot that defines them.
// The list depends only on that snapshot, and it counts only once it is complete, so a crash in between
// does no harm. The start has deleted the list of an earlier backfill.
func (t *tableRows) listBacklog() error {
	if t.backlog == nil {
		return nil
	}
	if err := t.awaitBacklog(); err != nil {
		return err
	}
	ctx, rows := t.publisher.ctx, 0
	for number := 1; ; number++ {
		ids, err := t.backlog.Next(ctx, backfillPart)
		if err != nil {
			return err
		}
		if len(ids) == 0 {
			break
		}
		rows += len(ids)
		err = t.recorder.do(ctx, func(ctx context.Context, db *database) error {
			return db.store.AddBacklog(ctx, checkpoint.BacklogPart{Number: number, IDs: ids})
		})
		if err != nil {
			return err
		}
	}
	unread := t.backlog.Unread
	t.backlog.Close()
	t.backlog = nil
	return t.recorder.do(ctx, func(ctx context.Context, db *database) error {
		if err := db.tables.NoteListed(ctx, unread); err != nil {
			return err
		}
		t.recorder.skips.countUnknownStatuses(ctx, db)
		return db.store.EndBacklog(ctx, rows)
	})
}

// awaitBacklog waits until the recorder's connection sees every row that the backlog's snapshot sees.
// Otherwise a row could seem to be missing when its outcome is recorded.
func (t *tableRows) awaitBacklog() error {
	ctx := t.publisher.ctx
	snapshot, err := t.backlog.Snapshot(ctx)
	for err == nil {
		seen := false
		err = t.recorder.do(ctx, func(ctx context.Context, db *database) error {
			state, err := db.table.Now(ctx, db.sql)
			seen = err == nil && state.Snapshot.Covers(snapshot)
			return err
		})
		if err != nil || seen {
			return err
		}
		err = wait.For(ctx, 10*time.Millisecond)
	}
	return err
}
