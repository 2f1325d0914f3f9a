package recording

import (
	"cmp"
	"context"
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

// pageBytes limits the total size of the rows that one statement reads.
const pageBytes = 16 << 20

// Rows reads outbox rows for the pipeline. It implements pipeline.Rows on the recorder's connection.
type Rows struct {
	recorder *Recorder
	gate     *CommitGate
	// backfills is true if pending rows that are skipped now can be published by a later backfill.
	backfills bool
}

// NewRows returns a reader of outbox rows that uses the recorder's connection. The second argument is the value of OUTBOX_BACKFILL.
func NewRows(gate *CommitGate, backfills bool) Rows {
	return Rows{recorder: gate.recorder, gate: gate, backfills: backfills}
}

// FailsAlone reports whether the error affects only one of several tables, so that the relay can continue with the rest.
func (t Rows) FailsAlone(err error) bool { return t.recorder.conn.db.FailsAlone(err) }

// States reads the status, retry count and version of the rows with these ids, which must belong to one table.
func (t Rows) States(ctx context.Context, ids []string, isReplay bool) (map[string]outbox.RowState, error) {
	var states map[string]outbox.RowState
	err := t.readOrPostpone(ctx, ids[0], isReplay, func(ctx context.Context, db *endpoints.Database) (err error) {
		states, err = db.Table.RowStates(ctx, db.SQL, ids)
		return err
	})
	// After an error, the callback may still be running, so its results must not be read.
	if err != nil {
		return nil, err
	}
	return states, nil
}

// Read reads the rows with the given ids, until their total size reaches pageBytes. It also returns how many of the ids it got through.
func (t Rows) Read(ctx context.Context, ids []string, largestEvent int, isReplay bool) (map[string]*mapping.Row, int, error) {
	var rows map[string]*mapping.Row
	var n int
	err := t.readOrPostpone(ctx, ids[0], isReplay, func(ctx context.Context, db *endpoints.Database) (err error) {
		rows, n, err = db.Table.WithMaxBytes(largestEvent).FirstRows(ctx, db.SQL, ids, pageBytes)
		if err == nil && isReplay {
			return addFormerIDs(ctx, db, ids[:n], rows)
		}
		if err != nil || t.recorder.rows.leftovers.waiting == 0 {
			return err
		}
		// Omit rows whose events are already in the stream. They still look pending if they were locked when the relay tried to
		// mark them as published.
		stored, err := db.Store.StoredLeftovers(ctx, ids[:n])
		for _, id := range stored {
			delete(rows, id)
		}
		return err
	})
	// After an error, the callback may still be running, so its results must not be read.
	if err != nil {
		return nil, 0, err
	}
	return rows, n, t.gate.awaitStandbys(ctx)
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
// errclass.ErrPostponed. A replay is never postponed, since a backfill publishes only pending rows.
//
// If the table is merely locked, readOrPostpone first waits within lockAllowance. In a replay, or with OUTBOX_BACKFILL=false, it
// waits without a limit.
func (t Rows) readOrPostpone(ctx context.Context, id string, isReplay bool, read func(context.Context, *endpoints.Database) error) error {
	defer t.recorder.report.Board.Clear(problem.RequestAwaitsLock, "")
	mustWait := isReplay || !t.backfills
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
			case isReplay:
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
func (t Rows) Columns(id string, names []string) []string {
	columns := t.recorder.conn.db.Table.Parts([]string{id})[0].Table.Layout.Columns
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !columns[name] })
}

// Fill reads the given columns from the event's row into e.
func (t Rows) Fill(ctx context.Context, e *event.Event, columns []string) error {
	err := t.recorder.Do(ctx, func(ctx context.Context, db *endpoints.Database) error {
		return db.ExplainSchema(ctx, db.Table.Fill(ctx, db.SQL, e, columns))
	})
	if err != nil {
		return err
	}
	return t.gate.awaitStandbys(ctx)
}

// HasFailed reports whether an event has been parked, which gives its row the status "failed".
func (t Rows) HasFailed(ctx context.Context, e *event.Event) (bool, error) {
	return query(ctx, t.recorder, func(ctx context.Context, db *endpoints.Database) (bool, error) { return db.Store.IsParked(ctx, e) })
}

// IsParkedByHand reports whether an operator has parked an event.
func (t Rows) IsParkedByHand(ctx context.Context, e *event.Event) (bool, error) {
	return query(ctx, t.recorder, func(ctx context.Context, db *endpoints.Database) (bool, error) {
		return db.Store.IsParkedByHand(ctx, e)
	})
}

// SampleSubjects returns the subjects of some recent and pending rows.
func (t Rows) SampleSubjects(ctx context.Context, message message.Config) ([]rowread.SubjectSample, error) {
	return query(ctx, t.recorder, func(ctx context.Context, db *endpoints.Database) ([]rowread.SubjectSample, error) {
		return rowread.SampleSubjects(ctx, db.SQL, db.Tables.Usable(), message)
	})
}
