package startup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/sweep"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/rowread"
	"outbox-relay/sink/window"
)

// recordFollows stores the session's OUTBOX_FOLLOW in the checkpoint, and reads the versions that earlier sessions have sent.
func recordFollows(ctx context.Context, db *endpoints.Database) (changes rowread.Changes, err error) {
	if err = db.Tables.RecordFollows(ctx, db.Store.Epoch()); err == nil && db.Table.Columns.FollowsRows {
		changes, err = rowread.ReadChanges(ctx, db.SQL, db.Table)
	}
	return changes, err
}

// checkFirstSweep looks for old pending rows if OUTBOX_FOLLOW has just changed to "rows". That mode would publish all of them,
// which could surprise the operator.
func checkFirstSweep(ctx context.Context, e *endpoints.Conns, a acquisition) (hasWaived bool, _ error) {
	db := e.DB
	if !db.Tables.BeginsToFollowRows() {
		return false, nil
	}
	// Delete any row ids that an earlier attempt has left in outbox_relay_backlog.
	if err := db.Store.BeginBacklog(ctx); err != nil {
		return false, err
	}
	return checkUndeliveredRows(ctx, e, a)
}

// listPart is how many ids checkUndeliveredRows stores with one statement.
const listPart = 8192

// checkUndeliveredRows returns an error if there are pending rows that the slot won't deliver, unless OUTBOX_PUBLISH_PENDING is set.
//
// The error offers the operator an SQL statement that marks these rows as published. That statement must not touch rows that
// are inserted later, so it works from a list of ids, which this function stores in outbox_relay_backlog.
func checkUndeliveredRows(ctx context.Context, e *endpoints.Conns, a acquisition) (hasWaived bool, _ error) {
	if e.Config.PublishPending {
		return false, nil
	}
	backlog, err := openBacklog(ctx, e)
	if err != nil {
		return false, err
	}
	defer backlog.Close()
	backlog.Scheduled = true
	if _, err := leaveToSlot(ctx, e, a, backlog); err != nil {
		return false, err
	}
	rows := 0
	statements := []string{}
	for number := 1; ; number++ {
		ids, err := backlog.Next(ctx, listPart)
		switch {
		case err != nil:
			return false, err
		case len(ids) == 0 && len(backlog.ListUnread()) > 0:
			return a.slot.past.waiveIfCleared(e, &fault.Error{
				What:   "the pending rows of " + strings.Join(backlog.ListUnread(), ", ") + " can't be counted before the first sweep",
				Remedy: "wait for the transaction that locks the table, or set OUTBOX_PUBLISH_PENDING=true to publish all pending rows"})
		case len(ids) == 0 && rows == 0:
			return false, nil
		case len(ids) == 0:
			return a.slot.past.waiveIfCleared(e, refuseFirstSweep(rows, slices.Compact(statements), e.DB.Tables.Earlier().HasKeptRows()))
		}
		if err := e.DB.Store.AddBacklog(ctx, checkpoint.BacklogPart{Number: number, IDs: ids}); err != nil {
			return false, err
		}
		rows += len(ids)
		statements = append(statements, markListedRows(e.DB.Table.Parts(ids)[0].Table))
	}
}

func refuseFirstSweep(rows int, statements []string, hasKeptRows bool) error {
	what := fmt.Sprintf("%d pending rows won't come from the slot, and OUTBOX_FOLLOW=rows would publish them, each when it is due", rows)
	marking := "only if none of them is ever to be published, " + quote.Statement(strings.Join(statements, "; "))
	if hasKeptRows {
		return &fault.Error{What: what + ", even those that were published with OUTBOX_AFTER_PUBLISH=keep",
			Remedy: "to publish them all again, set OUTBOX_PUBLISH_PENDING=true and run `outbox-relay adopt --publish-again`; " + marking}
	}
	return &fault.Error{What: what, Remedy: "to publish them, set OUTBOX_PUBLISH_PENDING=true; " + marking}
}

// markListedRows returns SQL for the operator to run. The SQL marks the rows that are listed in outbox_relay_backlog as
// published, or deletes them.
func markListedRows(t outbox.Table) string {
	m := t.Mapping()
	return m.PublishByHand(m.Marker() + " = 'pending' AND (" + t.Known(m.ID()) + `) COLLATE "default" IN (SELECT unnest(ids) FROM ` +
		t.Kept("outbox_relay_backlog") + " WHERE slot = " + quote.Literal(t.Slot) + ")")
}

// readMarked reads the checkpoint's column marked_ahead. The column says which messages after the checkpoint have already had
// their rows marked as published.
func readMarked(ctx context.Context, e *endpoints.Conns) (marked rowread.Marked, err error) {
	if db := e.DB; db.Table.Columns.FollowsRows {
		marked, err = rowread.ReadMarked(ctx, db.SQL, db.Table, db.Store.Epoch(), e.Stream.Last)
	}
	return marked, err
}

// preventSecondMarks makes sure that each message in the stream causes its row to be marked as published only once. The
// application can set a published row back to pending, to have it sent again. If the old message marked the row a second time,
// the row would not be sent.
func preventSecondMarks(ctx context.Context, e *endpoints.Conns, m matching) (matching, error) {
	// Reload the list of messages whose rows are already marked as published. Earlier steps of this startup may have added to it.
	marked, err := readMarked(ctx, e)
	if err != nil {
		return matching{}, err
	}
	m.found, m.redeliverable = withoutSecondMarks(m.found, m.redeliverable, marked.Has)
	return m, nil
}

// withoutSecondMarks returns copies in which the messages that have marked their rows already have the version rowversion.DontMark.
func withoutSecondMarks(found window.Found, unmatched map[string]window.Message, hasMarked func(sequence uint64) bool) (window.Found, map[string]window.Message) {
	versions := map[int]rowversion.Digest{}
	maps.Copy(versions, found.Versions)
	for i, sequence := range found.Stored {
		if hasMarked(sequence) {
			versions[i] = rowversion.DontMark.Digest
		}
	}
	found.Versions = versions
	unmatched = maps.Clone(unmatched)
	for id, m := range unmatched {
		if hasMarked(m.Sequence) {
			m.Version = rowversion.DontMark.Digest
			unmatched[id] = m
		}
	}
	return found, unmatched
}

func isSwept(m window.Message) bool {
	_, swept := sweep.RowID(m.ID)
	return swept
}
