package recording

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/rowread"
)

// This file has the methods of Rows for OUTBOX_FOLLOW=rows. The query that reads the rows also takes the gate's snapshot, on the
// gate's connection. Only the goroutine that reads the slot may call them, while nobody else uses the gate.

// readOnceVisible is Read for rowread.LeaveToSweep.
func (t *Rows) readOnceVisible(ctx context.Context, query rowread.Query) ([]*rowread.Page, error) {
	xid := query.AwaitedXID
	for {
		pages, err := t.readOnce(ctx, query)
		if err != nil {
			return nil, err
		}
		for _, page := range pages {
			if !page.Unreadable {
				t.gate.admitVisible(page.Commits, 0)
			}
		}
		if xid == 0 || pages[0].Unreadable || pages[0].Snapshot.Visible(xid) {
			return pages, nil
		}
		if err := t.gate.awaitVisible(ctx, xid); err != nil {
			return nil, err
		}
	}
}

// readOnce reads the wanted rows, whether or not they are visible. If the relay has one table, it waits while that table is locked.
func (t *Rows) readOnce(ctx context.Context, query rowread.Query) ([]*rowread.Page, error) {
	requests, pages := t.makeRequests(query, &t.gatePlans)
	read := t.readSingleTable
	if t.tables.Several() {
		read = t.readSeveralTables
	}
	if err := read(ctx, requests); err != nil {
		return nil, err
	}
	return pages, nil
}

func (t *Rows) readSingleTable(ctx context.Context, requests []*rowread.Request) error {
	err := t.retryLocked(ctx, requests[0].Wanted.IDs[0], func() (err error) {
		t.readPages(ctx, requests)
		for _, q := range requests {
			if !errors.Is(q.Err, postgres.ErrNotSent) {
				err = cmp.Or(err, q.Err)
			}
		}
		return err
	})
	if err != nil {
		return t.explainFailure(ctx, err)
	}
	return nil
}

// retryLocked repeats a read for as long as it fails with a lock conflict. If that takes long, it reports a problem: the event
// with this id is held up by a lock.
func (t *Rows) retryLocked(ctx context.Context, id string, read func() error) error {
	board := t.recorder.report.Board
	began := time.Now()
	if err := read(); !postgres.IsLockConflict(err) {
		return err
	}
	defer board.Clear(problem.RequestAwaitsLock, "")
	return postgres.RetryLocked(ctx, postgres.NoLockLimit, func() error {
		err := read()
		if postgres.IsLockConflict(err) && time.Since(began) >= postgres.CheckLockLimit {
			board.Raise(problem.RequestAwaitsLock, "", "id", id)
		}
		return err
	})
}

// explainFailure decides whether a failed read ends the session. If so, it returns the error to report.
//
// If just one of several tables is unreadable, it normally returns nil, and the other tables continue. But if the table was
// renamed, the session restarts at once to pick up the new name. That keeps the table's events in order.
func (t *Rows) explainFailure(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return t.recorder.Do(ctx, func(ctx context.Context, db *endpoints.Database) error {
		if db.FailsAlone(err) {
			return db.Tables.CheckCatalog(ctx)
		}
		return db.ExplainSchema(ctx, err)
	})
}

// readPages answers the requests. If it can't connect, they all get that error.
func (t *Rows) readPages(ctx context.Context, requests []*rowread.Request) {
	err := t.conn.use(ctx, func(conn *pgx.Conn) error {
		rowread.ReadAll(ctx, conn, requests, rowread.PageBytes)
		return nil
	})
	if err != nil {
		for _, q := range requests {
			q.Err = err
		}
	}
}

// WriteChanges saves digests of updated rows before they are sent, so that crash recovery knows which content was sent. Call it
// only after Read, which opens the connection.
func (t *Rows) WriteChanges(ctx context.Context, changes rowread.Changes, recorded rowread.Span) error {
	return changes.Write(ctx, t.conn.sql, t.tables, t.epoch, recorded)
}

// ExcludeIfReverted reports whether a trigger has kept the relay from marking a row as published. The sign is that the row is
// still pending, although the relay was the last to update it.
//
// Such a row is noted in outbox_relay_leftovers as already sent, so that it isn't sent again.
func (t *Rows) ExcludeIfReverted(ctx context.Context, id string, version rowversion.Version) (bool, error) {
	r := t.recorder
	return query(ctx, r, func(ctx context.Context, db *endpoints.Database) (bool, error) {
		if !db.Store.HasWritten(version.Xmin) {
			return false, nil
		}
		mark := tracker.Item{ID: []byte(id), Outcome: tracker.Stored, Version: version}
		if _, err := db.Store.Record(ctx, checkpoint.Outcomes{Items: []tracker.Item{mark}, AsLeftovers: checkpoint.Tables{"": true}}); err != nil {
			return false, err
		}
		r.rows.leftovers.add(1)
		r.report.RowsRefused(errclass.ErrUnchanged)
		return true, db.Store.NoteRefused(ctx, []string{id}, errclass.ErrUnchanged.Error())
	})
}
