package startup

// The slot can still have events that are older than the rows that it has missed, as when the table was out of the publication
// while the relay was stopped. A session then publishes only those events, and leaves the backfill to the next one. So no snapshot
// is held meanwhile.

import (
	"context"
	"slices"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/outbox"
)

// slotTransaction is a transaction with events that the slot will deliver.
type slotTransaction struct {
	xid    uint32
	commit pglogrepl.LSN
}

// findOlderEvents returns the commit LSN up to which the slot's events are older than the rows to backfill, or 0 if its first event isn't.
// The backlog can still be read afterwards.
func findOlderEvents(ctx context.Context, backlog *outbox.Backlog, transactions []slotTransaction) (pglogrepl.LSN, error) {
	if len(transactions) == 0 {
		return 0, nil
	}
	writers, err := backlog.FindLastWriters(ctx)
	var last pglogrepl.LSN
	for _, t := range transactions {
		if !slices.ContainsFunc(writers, func(writer uint32) bool { return outbox.XIDPrecedes(t.xid, writer) }) {
			break
		}
		last = t.commit
	}
	return last, err
}
