package recording

import (
	"context"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/store/tableset"
	"outbox-relay/outbox"
	"outbox-relay/relay/internal/errclass"
)

// This file has the first half of a round: it compares the publication, and confirms LSNs to the slot.

// publication is the state of the comparisons of the publication's fingerprint.
type publication struct {
	// fingerprint is the one that the session reads under. If the publication gets another, inserts may have been missed.
	fingerprint string
	// compared is the time from which the pause until the next comparison counts.
	compared time.Time
	// changed is true if the last comparison has found a difference.
	changed bool
	// comparedUpTo is the LSN that the checkpoint had at the last comparison.
	comparedUpTo pglogrepl.LSN
}

// comparePause is the pause between two comparisons. It is below restPause, so that a comparison needs no round of its own.
const comparePause = restPause - 2*gatherPause

// isComparisonDue reports whether the next round compares the publication's fingerprint. That costs more than the rest of a round,
// especially with many tables, so rounds in quick succession skip it. Only a round that compares confirms LSNs.
func (r *rounds) isComparisonDue(now time.Time) bool {
	return now.Sub(r.publication.compared) >= comparePause || r.awaitsComparison(now)
}

// awaitsComparison reports whether the checkpoint has reached a command's mark, and only a comparison is missing to confirm it.
func (r *rounds) awaitsComparison(now time.Time) bool {
	mark := pglogrepl.LSN(r.mark.Load())
	return r.publication.comparedUpTo < mark && mark <= r.at.confirm && r.confirms.isDue(now)
}

// confirmRecorded reads the database's state. If a comparison is due and finds the publication unchanged, it confirms the LSNs that
// earlier rounds have recorded.
func (r *rounds) confirmRecorded(ctx context.Context) (outbox.State, error) {
	began := time.Now()
	if !r.isComparisonDue(began) {
		return r.reader.readState(ctx)
	}
	state, err := r.reader.readFullState(ctx)
	if err == nil {
		r.publication.changed, err = r.publicationChanged(ctx, state)
	}
	if err != nil {
		return state, err
	}
	now := time.Now()
	// A slow comparison, as with an unusable table, delays the next one, so that comparisons take at most a tenth of the time.
	r.publication.compared = now.Add(9 * now.Sub(began))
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

// publicationChanged reports whether inserts may have been skipped, because the publication isn't the one that the session began
// with. It then stops the session, since the next one publishes the skipped rows from the table. If no session could do that,
// it returns an error instead.
func (r *rounds) publicationChanged(ctx context.Context, state outbox.State) (bool, error) {
	if state.Publication == r.publication.fingerprint {
		return false, nil
	}
	// migrate can add columns to the publication, which skips no insert. It stores the new fingerprint in the same transaction.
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
