package recording

import (
	"cmp"
	"context"
	"strings"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
	"outbox-relay/replication"
)

// This file has the interfaces through which a round reaches Postgres, and their implementation on the recorder's connection.

// stateReader reads the facts that a round decides by.
type stateReader interface {
	// readState takes a new snapshot. It leaves State.Publication empty.
	readState(context.Context) (outbox.State, error)
	// readFullState also reads the publication's fingerprint, and checks the tables and the server's settings. That costs much more.
	readFullState(context.Context) (outbox.State, error)
	// readStoredFingerprint returns the publication's fingerprint that the checkpoint has.
	readStoredFingerprint(context.Context) (string, error)
	// checkSchema returns an error if the table or the publication can't be used any more.
	checkSchema(context.Context) error
	// hasSeveralTables reports whether the checkpoint has a roster of tables.
	hasSeveralTables() bool
	// measureHeldWAL returns by how many bytes the slot's restart_lsn is behind its confirmed LSN.
	measureHeldWAL(context.Context) (int64, error)
}

// checkpointWriter writes a round's results to Postgres. Some methods take the id of the current replay or sweep, as "run". Events of that
// replay or sweep have it as a suffix of their ids.
type checkpointWriter interface {
	// getBatchLimit returns how many outcomes the next statement may write.
	getBatchLimit() int
	// limitByPartitions returns how many of the events, from the first on, one statement can write without touching too many partitions.
	limitByPartitions(items []tracker.Item, run string) int
	// writeNotes stores the records that must be in Postgres before the checkpoint covers these events. An example is the list of skipped
	// events.
	writeNotes(ctx context.Context, items []tracker.Item, run string) error
	// writeOutcomes advances the checkpoint, and marks the rows. It returns false if Postgres has refused a row, and nothing was written.
	writeOutcomes(context.Context, checkpoint.Advance, []tracker.Item) (isWritten bool, err error)
	clearForeignFlag(context.Context) error
	markCleanStop(context.Context) error
}

// roundObserver keeps the metrics and warnings up to date.
type roundObserver interface {
	// noteState receives the database's state at the start of each round, before anything is written.
	noteState(outbox.State)
	// finishRound is called at the end of a successful round. The argument "from" is the checkpoint's position before that round.
	finishRound(ctx context.Context, from event.Position, state outbox.State) error
}

// roundPorts implements stateReader, checkpointWriter and roundObserver. Only the recorder's goroutine may use it.
type roundPorts struct{ recorder *Recorder }

func (p roundPorts) readState(ctx context.Context) (outbox.State, error) {
	db := p.recorder.conn.db
	return db.Table.Now(ctx, db.SQL)
}

func (p roundPorts) readFullState(ctx context.Context) (outbox.State, error) {
	db := p.recorder.conn.db
	standbys, err := p.recorder.guard.CheckSetting(ctx, db.SQL)
	if err != nil {
		return outbox.State{}, err
	}
	p.recorder.shared.hasStandbys.Store(standbys != "")
	state, err := db.Table.State(ctx, db.SQL)
	if err != nil {
		return state, err
	}
	return state, p.recorder.watchTables(ctx)
}

func (p roundPorts) readStoredFingerprint(ctx context.Context) (string, error) {
	cp, err := p.recorder.conn.db.Store.Read(ctx)
	return cp.Publication, err
}

func (p roundPorts) checkSchema(ctx context.Context) error {
	return p.recorder.conn.db.CheckSchema(ctx)
}

func (p roundPorts) hasSeveralTables() bool { return p.recorder.conn.db.Tables.Roster != nil }

func (p roundPorts) measureHeldWAL(ctx context.Context) (int64, error) {
	db := p.recorder.conn.db
	slot, err := replication.ReadSlot(ctx, db.SQL, db.Table.Slot)
	return int64(slot.Confirmed - slot.Restart), err
}

func (p roundPorts) getBatchLimit() int { return cmp.Or(p.recorder.rows.refusals.limit, recordLimit) }

func (p roundPorts) limitByPartitions(items []tracker.Item, run string) int {
	table := p.recorder.conn.db.Table
	if !table.ByTime && !table.Several() {
		return len(items)
	}
	ids := make([]string, len(items))
	for i, item := range items {
		ids[i] = strings.TrimSuffix(string(item.ID), event.MessageID("", run))
	}
	return table.Reach(ids)
}

func (p roundPorts) writeNotes(ctx context.Context, items []tracker.Item, run string) error {
	r := p.recorder
	db := r.conn.db
	if err := r.skips.write(ctx, db); err != nil {
		return err
	}
	r.unread.removeFinished(db.Table, items, run)
	if err := r.unread.write(ctx, db); err != nil {
		return err
	}
	if err := r.noteEmitted(ctx, items); err != nil {
		return err
	}
	return r.streams.write(ctx, db, r.report.Board)
}

func (p roundPorts) writeOutcomes(ctx context.Context, advance checkpoint.Advance, items []tracker.Item) (bool, error) {
	r := p.recorder
	isWritten, err := r.rows.recordOutcomes(ctx, advance, items)
	// With OUTBOX_FOLLOW=inserts, an update of a row is not published. Remember the updated rows, in order to warn about them.
	if isWritten && !r.conn.db.Table.Columns.FollowsRows {
		r.changed.note(r.conn.db.Store.TakeChanged(), items, pglogrepl.LSN(r.shared.walEnd.Load()))
	}
	return isWritten, err
}

func (p roundPorts) clearForeignFlag(ctx context.Context) error {
	return p.recorder.conn.db.Store.ForgetForeign(ctx)
}

func (p roundPorts) markCleanStop(ctx context.Context) error {
	return p.recorder.conn.db.Store.MarkCleanStop(ctx)
}

func (p roundPorts) noteState(state outbox.State) {
	r := p.recorder
	r.shared.walEnd.Store(uint64(state.WALEnd))
	r.shared.replicated.Store(state.Standbys != outbox.NoStandbys)
	r.watchStandbySlots(state)
}

func (p roundPorts) finishRound(ctx context.Context, from event.Position, state outbox.State) error {
	r := p.recorder
	r.shared.walAge.Store(int64(r.slotStats.WALAge(state.WALEnd, r.tracker.Safe())))
	r.marks.countNew(r.conn.db, from)
	r.reportChangedRows()
	return r.incidents.write(ctx, r.conn.db)
}
