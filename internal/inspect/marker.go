package inspect

import (
	"context"
	"fmt"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// CheckOldRows refuses pending rows that have a publication time: a first backfill would probably publish them a
// second time. It can read the whole table.
func CheckOldRows(ctx context.Context, conn postgres.Queryer, t outbox.Table) error {
	m := t.Mapping()
	if t.Columns.Names == nil || !m.Has("status") || !m.Has("published_at") {
		return nil
	}
	doubtful := m.Marker() + " = 'pending' and " + m.HasPublicationTime()
	n, err := postgres.Value[int64](ctx, conn, `select count(*) from `+m.Name+` e where `+doubtful)
	if err != nil || n == 0 {
		return fault.Wrap(err, "look for old rows of %s", t)
	}
	f := &fault.Error{What: fmt.Sprintf("%d pending rows of table %s already have a publication time in %s", n, t, t.Column("published_at")),
		Remedy: "set OUTBOX_BACKFILL=true to publish them, or OUTBOX_BACKFILL=false to publish no old row; if only these were published, "}
	if t.Columns.AsIs {
		f.Remedy += "correct their status, or OUTBOX_STATUS_PENDING"
		return f
	}
	f.Remedy += "run as the table's owner: " + quote.Statement("UPDATE "+m.Name+" e SET status = 'published' WHERE "+doubtful)
	return f
}
