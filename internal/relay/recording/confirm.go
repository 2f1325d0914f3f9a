package recording

import (
	"context"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/relay/errclass"
)

// This file has the first half of a round: it compares the publication, and confirms LSNs to the slot.

// publication is the state of the comparisons of the publication's fingerprint.
type publication struct {
	// fingerprint is the publication's fingerprint at the start of the session. If it changes, the slot may have skipped inserts.
	fingerprint string
	// pauseFrom is when the pause before the next comparison begins. The zero value makes a comparison due at once.
	pauseFrom time.Time
	// changed is true if the last comparison has found a difference.
	changed bool
	// comparedUpTo is the checkpoint's LSN at the time when the fingerprint was last checked.
	comparedUpTo pglogrepl.LSN
}

// comparePause is the pause between two comparisons. It is below restPause, so that a comparison needs no round of its own.
const comparePause = restPause - 2*gatherPause

// isComparisonDue reports whether the next round checks the publication's fingerprint. That check is expensive, especially with many
// tables, so rounds in quick succession skip it. A round that skips it confirms no LSN.
func (r *rounds) isComparisonDue(now time.Time) bool {
	return now.Sub(r.publication.pauseFrom) >= comparePause || r.awaitsComparison(now)
}

// awaitsComparison reports whether a command waits for an LSN that is recorded, but not yet confirmed. The next round should then check
// the publication's fingerprint at once, so that it can confirm the LSN.
func (r *rounds) awaitsComparison(now time.Time) bool {
	requested := pglogrepl.LSN(r.catchUpTo.Load())
	return r.publication.comparedUpTo < requested && requested <= r.at.confirm && r.confirms.isDue(now)
}

// confirmRecorded reads the database's state. If a comparison is due and finds the publication unchanged, it confirms the LSNs that
// earlier rounds have recorded.
func (r *rounds) confirmRecorded(ctx context.Context) (outbox.State, error) {
	began := time.Now()
	if r.isStreamInDoubt() {
		r.confirms.restartDelay(began)
	}
	if !r.isComparisonDue(began) {
		return r.reader.readState(ctx)
	}
	state, err := r.reader.readFullState(ctx)
	if err == nil {
		r.publication.changed, err = r.handlePublicationChange(ctx, state)
	}
	if err != nil {
		return state, err
	}
	now := time.Now()
	// Lengthen the pause by nine times the duration of this comparison. So even slow comparisons take at most a tenth of the time.
	r.publication.pauseFrom = now.Add(9 * now.Sub(began))
	r.publication.comparedUpTo = r.at.confirm
	if r.publication.changed { // outcomes are still recorded
		return state, nil
	}
	safe, err := r.confirms.takeConfirmable(now, state)
	if safe > 0 {
		r.slot.Confirm(safe)
	}
	return state, err
}

// handlePublicationChange returns true if somebody has altered the publication, since the slot may then have skipped inserts. In that case
// the function restarts the session, which does a backfill. If the settings rule out a backfill, the function returns an error.
func (r *rounds) handlePublicationChange(ctx context.Context, state outbox.State) (bool, error) {
	if state.Publication == r.publication.fingerprint {
		return false, nil
	}
	// A change by migrate is harmless, since it only adds columns. We recognize it because migrate also writes the new fingerprint into
	// the checkpoint.
	stored, err := r.reader.readStoredFingerprint(ctx)
	if err != nil {
		return false, err
	}
	if stored == state.Publication && stored != "" {
		r.publication.fingerprint = stored
		return false, nil
	}
	if err := r.reader.checkSchema(ctx); err != nil {
		return true, err
	}
	if r.reader.hasSeveralTables() { // only a start can tell whether a table has merely joined
		r.stop(tableset.ErrChanged)
		return true, nil
	}
	if _, err := r.outbox.PublicationChanged(); err != nil {
		return true, err
	}
	r.stop(errclass.ErrMissed)
	return true, nil
}
