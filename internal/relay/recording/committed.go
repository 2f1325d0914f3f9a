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
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/rowread"
)

// CommittedRows reads the current content of rows for OUTBOX_FOLLOW=rows, and implements pipeline.CommittedRows. The query that
// reads the rows also takes the gate's snapshot, on the gate's connection.
//
// Only the goroutine that reads the slot may use it, while nobody else uses the gate.
type CommittedRows struct {
	recorder *Recorder
	gate     *CommitGate
	conn     *pipelineConn
	tables   outbox.Table
	// epoch is the number that this session got when it took ownership of the checkpoint.
	epoch   int64
	plans   postgres.PlanExpiry
	readers map[tableKey]*rowread.Reader
	// skippedAt says when the relay last gave up reading a table, by OID. A successful read removes the entry.
	skippedAt map[uint32]time.Time
}

// tableKey is the cache key for a table's rowread.Reader.
type tableKey struct {
	oid      uint32
	prefix   string
	maxBytes int
}

// NewCommittedRows returns a reader for the rows of the session's tables.
func NewCommittedRows(gate *CommitGate, db *endpoints.Database) *CommittedRows {
	return &CommittedRows{recorder: gate.recorder, gate: gate, conn: gate.conn, tables: db.Table, epoch: db.Store.Epoch(),
		readers: map[tableKey]*rowread.Reader{}, skippedAt: map[uint32]time.Time{}}
}

// Read reads the wanted rows of each table in order, until their total size reaches the given number of bytes. If xid is not 0, the
// first page shows the transaction with that id. Read returns once the synchronous standbys have the rows.
func (c *CommittedRows) Read(ctx context.Context, wanted []rowread.Wanted, xid uint32, largestEvent, bytes int) ([]*rowread.Page, error) {
	for {
		pages, err := c.readOnce(ctx, wanted, largestEvent, bytes)
		if err != nil {
			return nil, err
		}
		for _, page := range pages {
			if !page.Unreadable {
				c.gate.admitVisible(page.Commits, 0)
			}
		}
		if xid == 0 || pages[0].Unreadable || pages[0].Snapshot.Visible(xid) {
			return pages, c.gate.awaitStandbys(ctx)
		}
		if err := c.gate.awaitVisible(ctx, xid); err != nil {
			return nil, err
		}
	}
}

// readOnce reads the wanted rows, whether or not they are visible. If the relay has one table, it waits while that table is locked.
func (c *CommittedRows) readOnce(ctx context.Context, wanted []rowread.Wanted, largestEvent, bytes int) ([]*rowread.Page, error) {
	pages := make([]*rowread.Page, len(wanted))
	requests := make([]*rowread.Request, len(wanted))
	for i, w := range wanted {
		pages[i] = &rowread.Page{}
		requests[i] = &rowread.Request{Reader: c.readerOf(c.tableOf(w).WithMaxBytes(largestEvent)), Wanted: w, Page: pages[i], Earlier: pages[:i]}
	}
	read := c.readOnlyTable
	if c.tables.Several() {
		read = c.readSeveralTables
	}
	if err := read(ctx, requests, bytes); err != nil {
		return nil, err
	}
	return pages, nil
}

func (c *CommittedRows) readOnlyTable(ctx context.Context, requests []*rowread.Request, bytes int) error {
	err := c.retryLocked(ctx, requests[0].Wanted.IDs[0], func() (err error) {
		c.readPages(ctx, requests, bytes)
		for _, q := range requests {
			if !errors.Is(q.Err, postgres.ErrNotSent) {
				err = cmp.Or(err, q.Err)
			}
		}
		return err
	})
	if err != nil {
		return c.explainFailure(ctx, err)
	}
	return nil
}

func (c *CommittedRows) tableOf(wanted rowread.Wanted) outbox.Table {
	return c.tables.Parts(wanted.IDs[:1])[0].Table
}

// retryLocked repeats a read for as long as it fails with a lock conflict. If that takes long, it reports a problem: the event
// with this id is held up by a lock.
func (c *CommittedRows) retryLocked(ctx context.Context, id string, read func() error) error {
	board := c.recorder.report.Board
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
func (c *CommittedRows) explainFailure(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return c.recorder.Do(ctx, func(ctx context.Context, db *endpoints.Database) error {
		if db.FailsAlone(err) {
			return db.Tables.CheckCatalog(ctx)
		}
		return db.ExplainSchema(ctx, err)
	})
}

// readPages answers the requests. If it can't connect, they all get that error.
func (c *CommittedRows) readPages(ctx context.Context, requests []*rowread.Request, bytes int) {
	err := c.conn.use(ctx, func(conn *pgx.Conn) error {
		rowread.ReadAll(ctx, conn, requests, bytes)
		return nil
	})
	if err != nil {
		for _, q := range requests {
			q.Err = err
		}
	}
}

func (c *CommittedRows) readerOf(table outbox.Table) *rowread.Reader {
	key := tableKey{table.Layout.OID, table.Naming.Prefix, table.Columns.MaxBytes}
	if c.readers[key] == nil {
		c.readers[key] = rowread.NewReader(table, &c.plans)
	}
	return c.readers[key]
}

// WriteChanges saves digests of updated rows before they are sent, so that crash recovery knows which content was sent. Call it
// only after Read, which opens the connection. It implements pipeline.CommittedRows.
func (c *CommittedRows) WriteChanges(ctx context.Context, changes rowread.Changes, recorded rowread.Span) error {
	return changes.Write(ctx, c.conn.sql, c.tables, c.epoch, recorded)
}

// ExcludeIfReverted reports whether a trigger has kept the relay from marking a row as published. The sign is that the row is
// still pending, although the relay was the last to update it.
//
// Such a row is noted in outbox_relay_leftovers as already sent, so that it isn't sent again.
func (c *CommittedRows) ExcludeIfReverted(ctx context.Context, id string, version rowversion.Version) (bool, error) {
	r := c.recorder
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
