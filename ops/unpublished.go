package ops

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/internal/store/skipped"
	"outbox-relay/internal/store/tableset"
	"outbox-relay/outbox"
)

// This file finds events that the checkpoint has passed, or will pass, without publishing them.

// findSkips describes the skips that the relay has recorded.
func findSkips(ctx context.Context, conn *pgx.Conn, t outbox.Table) (found []*fault.Error, err error) {
	totals, err := skipped.ReadTotals(ctx, conn, t.Kept(skipped.TableName), t.Slot)
	for _, total := range totals {
		found = append(found, total.Describe(t.Own(skipped.TableName), t.Slot))
	}
	return found, err
}

// findUnknownStatuses describes the tables whose newest rows have a status that the relay doesn't know. The relay
// has no record of those that are older than its slot.
func findUnknownStatuses(ctx context.Context, conn *pgx.Conn, t outbox.Table) (found []*fault.Error, err error) {
	remedy := skipped.RemedyForStatuses(t)
	for _, table := range t.All() {
		n, example, err := skipped.CountUnknownStatuses(ctx, conn, table, false)
		if err != nil {
			return nil, err
		}
		if n > 0 {
			found = append(found, &fault.Error{What: fmt.Sprintf("table %s has %s with a status that the relay doesn't publish, such as %s", table, rows(n), example),
				Remedy: remedy})
		}
	}
	return found, nil
}

// findDeferred describes the tables that have deferred events.
func findDeferred(ctx context.Context, conn *pgx.Conn, t outbox.Table) (found []*fault.Error, err error) {
	tables, err := tableset.FindDeferring(ctx, conn, t.All())
	if err != nil {
		return nil, err
	}
	for _, table := range tables {
		switch exist, err := tableset.HasDeferred(ctx, conn, table); {
		case err != nil:
			return nil, err
		case exist:
			found = append(found, &fault.Error{What: fmt.Sprintf("events of outbox_emit for table %s wait in outbox_relay_deferred", table),
				Remedy: "start a relay of this release, or see its log"})
		}
	}
	return found, nil
}

// findStreamGaps describes the gaps that the checkpoint's facts know.
func findStreamGaps(ctx context.Context, in *inspection) (found []*fault.Error, _ error) {
	const accept, replay = "run `outbox-relay verify --accept-gaps`", "publish those that need events with `outbox-relay replay`, and then "
	ofLoss, ofMissed := "", "publish them with `outbox-relay verify --repair --all`, which also repeats events that have left the stream; or "+replay+accept
	if in.admin.usesAnyStream() {
		ofLoss, ofMissed = replay+accept, replay+accept
	}
	t := in.admin.Table
	if t.Mode == outbox.Delete {
		ofLoss = "their rows are deleted: write these events again if you need them, and then " + accept
	}
	for _, loss := range in.facts.OpenLosses() {
		found = append(found, &fault.Error{Remedy: ofLoss,
			What: fmt.Sprintf("the stream has lost messages %d to %d, as adopt found at %s UTC", loss.First, loss.Last, loss.At.UTC().Format(time.DateTime))})
	}
	if in.facts.HasMissedRows() {
		found = append(found, &fault.Error{Remedy: ofMissed,
			What: "the stream can lack rows that the slot had missed before adopt ran at " + in.facts.Missed.UTC().Format(time.DateTime) + " UTC"})
	}
	if !in.facts.WantsKeptRows() || in.status.Rows.Error != nil {
		return found, nil
	}
	hasRows, err := provenance.HasLeftOutRows(ctx, in.conn, t)
	if hasRows {
		found = append(found, &fault.Error{What: "OUTBOX_BACKFILL=true doesn't publish the rows that an earlier start has left out",
			Remedy: "to leave them out, start the relay with OUTBOX_BACKFILL=false again; or " + replay + accept})
	}
	return found, err
}
