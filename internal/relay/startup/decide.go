package startup

import (
	"context"

	"outbox-relay/internal/relay/endpoints"
)

// decision is the result of decide.
type decision struct {
	backlog backlogPlan
	// hasWaived is true if this phase or prepare has turned a refusal of old pending rows into a warning. See Clearance.
	hasWaived bool
}

// decide plans which rows the session publishes from the table, and refuses to publish old rows unasked. It comes before the
// session's settings are recorded, so that a start with the former settings still works after a refusal.
// It can store the ids of the refused rows, and take the slot again.
func decide(ctx context.Context, e *endpoints.Conns, p preparation, a acquisition) (decision, error) {
	hasWaivedSweep, err := checkFirstSweep(ctx, e, a)
	if err != nil {
		return decision{}, err
	}
	backlog, err := planBacklog(ctx, e, a, p.created)
	if err != nil {
		return decision{}, err
	}
	hasWaivedBackfill := false
	// For a new slot, prepare has made this check.
	if backlog.source == newSnapshot && p.created.beginsAt == 0 {
		hasWaivedBackfill, err = a.slot.past.waiveIfCleared(e, checkBackfill(ctx, e, backlog.only))
	}
	return decision{backlog: backlog, hasWaived: p.hasWaived || hasWaivedSweep || hasWaivedBackfill}, err
}
