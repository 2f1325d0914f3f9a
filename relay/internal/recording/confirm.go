package recording

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/store/tableset"
	"outbox-relay/outbox"
	"outbox-relay/relay/internal/errclass"
	"outbox-relay/replication"
)

// confirmations holds the LSNs that are recorded and not yet confirmed to the slot, in rising order. An LSN
// waits here for a snapshot that was taken after it was recorded, and for OUTBOX_CONFIRM_DELAY.
// Only the recorder's goroutine uses it.
type confirmations struct {
	delay   time.Duration  // OUTBOX_CONFIRM_DELAY; 0: the next comparison confirms
	pending []confirmation // the lowest LSN first
}

// confirmation is one LSN that waits to be confirmed.
type confirmation struct {
	lsn   pglogrepl.LSN // everything below it is recorded
	after pglogrepl.LSN // the WAL position that the named standbys must have passed; 0: set by the next comparison
	began time.Time     // when it, or an LSN whose place it took, began to wait
	due   time.Time     // when the delay is over
}

// heldParts bounds the memory of a long delay: LSNs that are recorded within the same 1/heldParts of the
// delay share one entry, so there are never many more entries than that.
const heldParts = 256

// add adds an LSN that was recorded at now. It replaces the last entry if that one has waited for less than
// 1/heldParts of the delay. The entry keeps the time at which the first of its LSNs began to wait, so a
// steady flow of events can't postpone it forever.
func (c *confirmations) add(lsn pglogrepl.LSN, now time.Time) {
	next := confirmation{lsn: lsn, began: now, due: now.Add(c.delay)}
	if last := len(c.pending) - 1; last >= 0 && now.Sub(c.pending[last].began) < c.delay/heldParts {
		next.began = c.pending[last].began
		c.pending = c.pending[:last]
	}
	c.pending = append(c.pending, next)
}

// isDue reports whether the delay of the first LSN is over, so that only a comparison of the publication is missing.
func (c *confirmations) isDue(now time.Time) bool {
	return len(c.pending) > 0 && !now.Before(c.pending[0].due)
}

// takeConfirmable returns the highest LSN that may be confirmed, or 0 if none may, and removes it and all lower ones.
// state must come from a snapshot that was taken after they were recorded.
//
// If synchronized_standby_slots names standbys, they must first have received the commit that recorded the
// checkpoint. Otherwise a promoted standby could have a slot that is ahead of its checkpoint.
//
// An LSN beyond the end of WAL is an error, since it must have arrived damaged. If it were confirmed, the
// slot would skip events that are still to come.
func (c *confirmations) takeConfirmable(now time.Time, state outbox.State) (safe pglogrepl.LSN, err error) {
	for i := len(c.pending) - 1; i >= 0 && c.pending[i].after == 0; i-- {
		c.pending[i].after = state.WALEnd
	}
	n := 0
	for _, p := range c.pending {
		if p.lsn > state.WALEnd {
			return 0, fmt.Errorf("%w: everything up to %s is done, but WAL ends at %s", replication.ErrMalformed, p.lsn, state.WALEnd)
		}
		if state.Standbys < p.after || now.Before(p.due) {
			break
		}
		safe = p.lsn
		n++
	}
	c.pending = append(c.pending[:0], c.pending[n:]...)
	return safe, nil
}

// publication is the state of the comparisons of the publication's fingerprint.
type publication struct {
	fingerprint  string        // under which the session reads; if it changes, inserts may have been missed
	compared     time.Time     // when that was last compared with the present one
	changed      bool          // whether they differed
	comparedUpTo pglogrepl.LSN // the LSN that was recorded then
}

// comparePause is the pause between two comparisons. It is below restPause, so that a comparison needs no round of its own.
const comparePause = restPause - 2*gatherPause

// isComparisonDue reports whether the next round compares the publication's fingerprint. Reading it costs more than the rest of a round,
// and the more, the more tables there are, so rounds in quick succession don't. LSNs wait for one that does.
func (r *Recorder) isComparisonDue() bool {
	return time.Since(r.publication.compared) >= comparePause || r.awaitsComparison(pglogrepl.LSN(r.mark.Load()))
}

// awaitsComparison reports whether a recorded mark lacks only a comparison, and has not had one yet.
func (r *Recorder) awaitsComparison(mark pglogrepl.LSN) bool {
	return r.publication.comparedUpTo < mark && mark <= r.at.confirm && r.confirms.isDue(time.Now())
}

// confirmRecorded reads the database's state, and confirms the LSNs that were recorded before if the publication is unchanged.
func (r *Recorder) confirmRecorded(ctx context.Context) (outbox.State, error) {
	db, began := r.conn.db, time.Now()
	if !r.isComparisonDue() {
		return db.Table.Now(ctx, db.SQL)
	}
	if _, err := r.guard.CheckSetting(ctx, db.SQL); err != nil {
		return outbox.State{}, err
	}
	state, err := db.Table.State(ctx, db.SQL)
	if err == nil {
		err = r.watchTables(ctx)
	}
	if err == nil {
		r.publication.changed, err = r.publicationChanged(ctx, state)
	}
	if err != nil {
		return state, err
	}
	now := time.Now()
	r.publication.compared = now.Add(9 * now.Sub(began)) // a slow comparison, as with an unusable table, comes less often
	r.publication.comparedUpTo = r.at.confirm
	if r.publication.changed { // outcomes are still recorded
		return state, nil
	}
	safe, err := r.confirms.takeConfirmable(now, state)
	if safe > 0 {
		r.wal.Confirm(safe)
	}
	return state, err
}

// publicationChanged reports whether inserts may have been skipped, because the publication isn't the one that the session began
// with. It then ends the reading, since the next session publishes them from the table. The error is final: the rows don't show
// which ones.
func (r *Recorder) publicationChanged(ctx context.Context, state outbox.State) (bool, error) {
	db := r.conn.db
	if state.Publication == r.publication.fingerprint {
		return false, nil
	}
	// migrate extends the column list, which passes nothing over, and carries the fingerprint in the
	// checkpoint over in the same transaction.
	cp, err := db.Store.Read(ctx)
	if err != nil {
		return false, err
	}
	if cp.Publication == state.Publication && state.Publication != "" {
		r.publication.fingerprint = state.Publication
		return false, nil
	}
	err = db.CheckSchema(ctx)
	if err == nil && db.Tables.Roster == nil { // with several tables, only a start can tell a join from damage
		_, err = r.outbox.PublicationChanged()
	}
	switch {
	case err != nil:
		return true, err
	case db.Tables.Roster != nil: // the next start reports whether events may have been missed
		r.stop(tableset.ErrChanged)
	default:
		r.stop(errclass.ErrMissed)
	}
	return true, nil
}
