package startup

import (
	"context"
	"time"

	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay/endpoints"
)

// preparation is the result of prepare.
type preparation struct {
	created createdSlot
	source  sourceChoice
	// arrivals says where the stream ended when this start first read it.
	arrivals arrivals
	// hasWaived is true if a refusal of old pending rows became a warning, because this relay passed the same check as a spare.
	hasWaived bool
	// reusedIDs keeps match from repeating the warnings of prepare.
	reusedIDs   reusedIDLog
	inspections *inspectionTimer
}

// prepare creates the slot and the checkpoint in the first run, and replaces a lost slot. Otherwise it only checks that a
// session can start.
func prepare(ctx context.Context, e *endpoints.Conns, past *Past, backfillAll bool) (preparation, error) {
	// Until the slot is ours, another relay may move slot, checkpoint and stream. So only what slot and
	// checkpoint say about each other counts here. The stream's part is checked in takeSlot.
	facts, err := ReadFacts(ctx, e, past)
	if err != nil {
		return preparation{}, err
	}
	plan, err := recovery.Decide(facts)
	if err != nil {
		return preparation{}, err
	}
	source, err := chooseSource(ctx, e)
	if err != nil {
		return preparation{}, err
	}
	if e.Stream, err = e.OpenStream(ctx, facts.Checkpoint); err != nil {
		return preparation{}, err
	}
	if err := checkOriginalStopped(ctx, e, past, facts); err != nil {
		return preparation{}, err
	}
	p := preparation{source: source, arrivals: arrivals{after: e.Stream.Last, latest: time.Now()}, reusedIDs: reusedIDLog{}, inspections: &inspectionTimer{}}
	if facts.Checkpoint == nil {
		if err := checkFirstRun(ctx, e, backfillAll); err != nil {
			return preparation{}, err
		}
	}
	if err := checkQuotedSource(e, facts.Checkpoint); err != nil {
		return preparation{}, err
	}
	if p.hasWaived, err = past.waiveIfCleared(e, checkFormerRowsEarly(ctx, e, plan)); err != nil {
		return preparation{}, err
	}
	switch plan.Action {
	case recovery.Resume:
		// A halted relay takes the slot only once its facts allow a start: the remedy, such as adopt, may need the slot
		// to be free. If another relay moves meanwhile, the worst result is one more attempt.
		if past.Halted {
			_, _, err = readPlan(ctx, e, past)
		}
	case recovery.Create:
		p.created, err = createCheckpointAndSlot(ctx, e)
	case recovery.Recreate:
		if err := retireLostSlot(ctx, e, past, p); err != nil {
			return preparation{}, err
		}
		p.created, err = createCheckpointAndSlot(ctx, e)
	}
	return p, err
}

// checkFirstRun refuses a stream that another outbox uses, and a backfill of rows that seem to be published already.
func checkFirstRun(ctx context.Context, e *endpoints.Conns, backfillAll bool) error {
	if err := CheckStreamUnused(ctx, e, e.Stream); err != nil {
		return err
	}
	if e.Config.LeavesOldRows || backfillAll {
		return nil
	}
	return checkOldRows(ctx, e)
}
