package startup

import (
	"context"
	"errors"
	"time"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay/endpoints"
)

// This file lets a spare foresee the refusals of a start that depend on rows. A rolling update stops the old relay once the spare
// is ready, so a spare that was ready must take over, even if such a row has come since.

// Clearance says that a spare has found no reason to refuse.
type Clearance struct {
	At time.Time
	// predecessor identifies the settings of the relay that held the slot. The clearance doesn't hold after one with others.
	predecessor string
	// hasCheckedRows is true if the takeover was going to publish from the table, and no row stood in its way. A backfill that
	// becomes necessary later, as after a failover, is checked like any other.
	hasCheckedRows bool
}

// CheckRowsAsSpare makes these checks while another relay holds the slot. It changes nothing. The plan is that of a start now.
func CheckRowsAsSpare(ctx context.Context, e *endpoints.Conns, plan recovery.Plan) (*Clearance, error) {
	tables := e.DB.Tables
	earlier := tables.Earlier()
	clearance := &Clearance{At: time.Now(), predecessor: earlier.Digest, hasCheckedRows: true}
	switch {
	case e.Config.Table.Columns.FollowsRows:
		err := checkSweep(ctx, e)
		if err == nil && !earlier.FollowedRows && !e.Config.PublishPending {
			err = inspect.CheckStayingRows(ctx, e.DB.SQL, tables.AsConfigured())
		}
		return clearance, err
	case plan.Missed != "":
		return clearance, checkBackfill(ctx, e, nil)
	}
	clearance.hasCheckedRows = false
	if joining := tables.ListUpcomingBacklogs(); len(joining) > 0 {
		return clearance, checkBackfill(ctx, e, joining)
	}
	return clearance, nil
}

// isCleared reports whether this relay was ready as a spare of the relay that has held the slot last.
func (p *Past) isCleared(e *endpoints.Conns) bool {
	return p.Clearance != nil && p.Clearance.predecessor == e.DB.Tables.Earlier().Digest
}

// waiveIfCleared turns a refusal because of rows into a warning, if this relay has made the same check as a spare.
func (p *Past) waiveIfCleared(e *endpoints.Conns, err error) (hasWaived bool, _ error) {
	refusal, isRefusal := errors.AsType[*fault.Error](err)
	if !isRefusal || !p.isCleared(e) || !p.Clearance.hasCheckedRows {
		return false, err
	}
	e.Report.Log.Warn("taking over as announced, and publishing rows that have come since the check as a spare", "reason", refusal.What,
		"remedy", "none needed if consumers drop repeats by ce-id; to avoid this, stop the relay before you change these settings")
	return true, nil
}
