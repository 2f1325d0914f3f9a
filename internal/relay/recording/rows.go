package recording

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/rowread"
	"outbox-relay/sink/message"
)

// Rows reads outbox rows for the pipeline, and implements pipeline.Rows. It uses the recorder's connection, except in rows_followed.go.
type Rows struct {
	recorder *Recorder
	gate     *CommitGate
	// conn is the gate's connection.
	conn   *pipelineConn
	tables outbox.Table
	// epoch is the number that this session got when it took ownership of the checkpoint.
	epoch int64
	// backfills is true if pending rows that are skipped now can be published by a later backfill.
	backfills bool

	// Only the goroutine that reads the slot uses the fields below.
	readers                  map[readerKey]*rowread.Reader
	gatePlans, recorderPlans postgres.PlanExpiry
	// skippedAt says when the relay last left a table to the sweep, by OID. A successful read removes the entry.
	skippedAt map[uint32]time.Time
}

// readerKey is the cache key for a table's rowread.Reader.
type readerKey struct {
	oid      uint32
	prefix   string
	maxBytes int
	// plans identifies the connection.
	plans *postgres.PlanExpiry
}

// NewRows returns a reader for the rows of the session's tables. The last argument is the value of OUTBOX_BACKFILL.
func NewRows(gate *CommitGate, db *endpoints.Database, backfills bool) *Rows {
	return &Rows{recorder: gate.recorder, gate: gate, conn: gate.conn, tables: db.Table, epoch: db.Store.Epoch(), backfills: backfills,
		readers: map[readerKey]*rowread.Reader{}, skippedAt: map[uint32]time.Time{}}
}

// FailsAlone reports whether the error affects only one of several tables, so that the relay can continue with the rest.
func (t *Rows) FailsAlone(err error) bool { return t.recorder.conn.db.FailsAlone(err) }

// States reads the status, retry count and version of the rows with these ids, which must belong to one table.
func (t *Rows) States(ctx context.Context, ids []string, ifLocked rowread.LockPolicy) (map[string]outbox.RowState, error) {
	var states map[string]outbox.RowState
	err := t.readOrPostpone(ctx, ids[0], ifLocked, func(ctx context.Context, db *endpoints.Database) (err error) {
		states, err = db.Table.RowStates(ctx, db.SQL, ids)
		return err
	})
	// After an error, the callback may still be running, so its results must not be read.
	if err != nil {
		return nil, err
	}
	return states, nil
}

// Read returns a page for each table of the query, once the synchronous standbys have the rows.
func (t *Rows) Read(ctx context.Context, query rowread.Query) ([]*rowread.Page, error) {
	read := t.readVisible
	if query.IfLocked == rowread.LeaveToSweep {
		read = t.readOnceVisible
	}
	pages, err := read(ctx, query)
	if err != nil {
		return nil, err
	}
	return pages, t.gate.awaitStandbys(ctx)
}

// readVisible is Read for rows whose transactions are visible already.
func (t *Rows) readVisible(ctx context.Context, query rowread.Query) ([]*rowread.Page, error) {
	requests, pages := t.makeRequests(query, &t.recorderPlans)
	for i, q := range requests {
		err := t.readOrPostpone(ctx, q.Wanted.IDs[0], query.IfLocked, func(ctx context.Context, db *endpoints.Database) error {
			rowread.ReadAll(ctx, db.SQL, requests[i:i+1], rowread.PageBytes)
			if q.Err != nil || query.IfLocked != rowread.WaitForLock {
				return q.Err
			}
			return addFormerIDs(ctx, db, q.Wanted.IDs[:q.Page.Answered], q.Page.Rows)
		})
		// An id that was published before can have become invalid, if its column has another type by now.
		isGivenUp := query.IfLocked == rowread.WaitForLock && (t.FailsAlone(err) || postgres.IsInvalidValue(err))
		if isGivenUp || errors.Is(err, errclass.ErrPostponed) {
			markUnreadable(q)
			q.Page.Cause = err
		} else if err != nil {
			return nil, err
		}
	}
	return pages, nil
}

// makeRequests returns a request for each table of the query, and the pages that these will fill. plans belongs to their connection.
func (t *Rows) makeRequests(query rowread.Query, plans *postgres.PlanExpiry) (requests []*rowread.Request, pages []*rowread.Page) {
	for i, wanted := range query.Tables {
		table := t.tableOf(wanted).WithMaxBytes(query.LargestEvent)
		key := readerKey{table.Layout.OID, table.Naming.Prefix, query.LargestEvent, plans}
		if t.readers[key] == nil {
			t.readers[key] = rowread.NewReader(table, plans)
		}
		pages = append(pages, &rowread.Page{})
		requests = append(requests, &rowread.Request{Reader: t.readers[key], Wanted: wanted, Page: pages[i], Earlier: pages[:i]})
	}
	return requests, pages
}

func (t *Rows) tableOf(wanted rowread.Wanted) outbox.Table {
	return t.tables.Parts(wanted.IDs[:1])[0].Table
}

// addFormerIDs sets FormerID on replayed rows whose table was renamed after they were first published. An event's id can
// include the table's name, so consumers need the former id to recognize the event.
func addFormerIDs(ctx context.Context, db *endpoints.Database, ids []string, rows map[string]*mapping.Row) error {
	if len(rows) == 0 {
		return nil
	}
	part := db.Table.Parts(ids)[0]
	former, err := provenance.FormerIDs(ctx, db.SQL, db.Table, part.Table, part.IDs)
	for id, row := range rows {
		row.Event.FormerID = former[id]
	}
	return err
}

// readOrPostpone calls the read function. The id argument identifies the table that is read.
//
// If the relay has several tables and this one is unreadable, readOrPostpone leaves the rows to a later backfill, and returns
// errclass.ErrPostponed. With rowread.WaitForLock, it returns the table's own error instead.
//
// If the table is merely locked, readOrPostpone first waits within lockAllowance. With rowread.WaitForLock or
// OUTBOX_BACKFILL=false, it waits without a limit.
func (t *Rows) readOrPostpone(ctx context.Context, id string, ifLocked rowread.LockPolicy, read func(context.Context, *endpoints.Database) error) error {
	defer t.recorder.report.Board.Clear(problem.RequestAwaitsLock, "")
	mustWait := ifLocked == rowread.WaitForLock || !t.backfills
	mayWait := t.recorder.lockWaits.Left(lockAllowance, time.Now()) > lockAttemptTime
	for {
		began := time.Now()
		locked, err := query(ctx, t.recorder, func(ctx context.Context, db *endpoints.Database) (bool, error) {
			err := postgres.ConfirmFailure(errclass.IsUnexpected, func() error { return read(ctx, db) })
			if !db.FailsAlone(err) {
				return false, db.ExplainTypes(ctx, err)
			}
			switch changed := db.Tables.CheckCatalog(ctx); {
			case changed != nil:
				return false, changed
			case errclass.Of(err).Is(errclass.TableLocked) && (mustWait || mayWait):
				return true, nil
			case ifLocked == rowread.WaitForLock:
				return false, err
			}
			return false, cmp.Or(db.Tables.Postpone(ctx, db.Table.Parts([]string{id})[0].Table, err), errclass.ErrPostponed)
		})
		if !locked {
			return err
		}
		if mustWait {
			t.recorder.report.Board.Raise(problem.RequestAwaitsLock, "", "id", id)
		} else {
			mayWait = t.recorder.mayKeepWaiting(began)
		}
	}
}

// Columns returns those of the given column names that exist in an event's table. The event's id identifies the table.
func (t *Rows) Columns(id string, names []string) []string {
	columns := t.recorder.conn.db.Table.Parts([]string{id})[0].Table.Layout.Columns
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !columns[name] })
}

// Fill reads the given columns from the event's row into e.
func (t *Rows) Fill(ctx context.Context, e *event.Event, columns []string) error {
	err := t.recorder.Do(ctx, func(ctx context.Context, db *endpoints.Database) error {
		return db.ExplainSchema(ctx, db.Table.Fill(ctx, db.SQL, e, columns))
	})
	if err != nil {
		return err
	}
	return t.gate.awaitStandbys(ctx)
}

// HasFailed reports whether an event has been parked, which gives its row the status "failed".
func (t *Rows) HasFailed(ctx context.Context, e *event.Event) (bool, error) {
	return query(ctx, t.recorder, func(ctx context.Context, db *endpoints.Database) (bool, error) { return db.Store.IsParked(ctx, e) })
}

// IsParkedByHand reports whether an operator has parked an event.
func (t *Rows) IsParkedByHand(ctx context.Context, e *event.Event) (bool, error) {
	return query(ctx, t.recorder, func(ctx context.Context, db *endpoints.Database) (bool, error) {
		return db.Store.IsParkedByHand(ctx, e)
	})
}

// SampleSubjects returns the subjects of some recent and pending rows.
func (t *Rows) SampleSubjects(ctx context.Context, message message.Config) ([]rowread.SubjectSample, error) {
	return query(ctx, t.recorder, func(ctx context.Context, db *endpoints.Database) ([]rowread.SubjectSample, error) {
		return rowread.SampleSubjects(ctx, db.SQL, db.Tables.Usable(), message)
	})
}
