package recording

import (
	"context"
	"slices"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
)

// HoldList is the list of each aggregate's parked events. It implements pipeline.HoldList on the recorder's connection, and its
// methods are documented there.
type HoldList struct{ recorder *Recorder }

// NewHoldList returns the list for the recorder's tables.
func NewHoldList(r *Recorder) HoldList { return HoldList{r} }

// Trim returns the first entries of the aggregates' holds.
func (l HoldList) Trim(ctx context.Context, limits map[event.Aggregate]int) (map[event.Aggregate][]record.HoldEntry, error) {
	return query(ctx, l.recorder, func(ctx context.Context, db *endpoints.Database) (map[event.Aggregate][]record.HoldEntry, error) {
		holds, err := db.Store.TrimHolds(ctx, limits, func(ids []string) error { return l.reportLost(ctx, db, ids) })
		return holds, db.ExplainSchema(ctx, err)
	})
}

func (l HoldList) reportLost(ctx context.Context, db *endpoints.Database, ids []string) error {
	for some := range slices.Chunk(ids, 100) {
		l.recorder.report.Log.Error("events are lost: their rows were deleted while they waited behind a parked event", "ids", some,
			"remedy", "unless you have erased these events, write them again; `outbox-relay status` has the steps")
	}
	return l.recorder.incidents.store(ctx, db, provenance.LostFollowers, ids)
}

// ReadStates returns the state of the row of each id.
func (l HoldList) ReadStates(ctx context.Context, ids []string) (map[string]record.HoldState, error) {
	return query(ctx, l.recorder, func(ctx context.Context, db *endpoints.Database) (map[string]record.HoldState, error) {
		states, err := db.Store.ReadHoldStates(ctx, ids)
		return states, db.ExplainSchema(ctx, err)
	})
}

// AddFollowers adds followers to their holds.
func (l HoldList) AddFollowers(ctx context.Context, followers []record.HoldEntry) ([]string, error) {
	return query(ctx, l.recorder, func(ctx context.Context, db *endpoints.Database) ([]string, error) {
		return db.Store.AddFollowers(ctx, followers)
	})
}

// AddRetried adds the retried events that have no entry to their holds.
func (l HoldList) AddRetried(ctx context.Context, retried []record.HoldEntry) ([]string, error) {
	return query(ctx, l.recorder, func(ctx context.Context, db *endpoints.Database) ([]string, error) {
		return db.Store.AddRetried(ctx, retried)
	})
}

// FindUnblocked returns the aggregates whose holds no longer block.
func (l HoldList) FindUnblocked(ctx context.Context, aggregates []event.Aggregate) (map[event.Aggregate]string, error) {
	var unblocked map[event.Aggregate]string
	err := l.recorder.Maintain(ctx, "followers", func(ctx context.Context, db *endpoints.Database) (err error) {
		unblocked, err = db.Store.FindUnblocked(ctx, aggregates)
		// Waiting for the lock would keep the recorder from its other work.
		if postgres.IsLockConflict(err) {
			return nil
		}
		return err
	})
	// After an error, the callback may still be running, so its result must not be read.
	if err != nil {
		return nil, err
	}
	return unblocked, nil
}

// WriteMessage writes a logical message to WAL. If Postgres refuses that, it returns errclass.ErrReleaseRefused.
func (l HoldList) WriteMessage(ctx context.Context, prefix, content string) error {
	return l.recorder.Do(ctx, func(ctx context.Context, db *endpoints.Database) error {
		board := l.recorder.report.Board
		err := postgres.WriteMessage(ctx, db.SQL, prefix, content)
		switch {
		case err == nil:
			board.Clear(problem.ReleaseRefused, "")
		case l.recorder.failsAlone(err):
			board.Raise(problem.ReleaseRefused, "", "error", err)
			return errclass.ErrReleaseRefused
		}
		return err
	})
}
