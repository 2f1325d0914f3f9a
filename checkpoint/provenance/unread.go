package provenance

import (
	"context"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// UnreadInserts lists inserts that the checkpoint has passed without publishing them, because their table couldn't be read.
// Their events are lost if the rows are deleted before a sweep finds them.
type UnreadInserts struct {
	// Table is the name that the table had when the relay first skipped one of its inserts, quoted for SQL.
	Table EscapedText `json:"table"`
	// IDs are as the table has them, without a prefix.
	IDs []EscapedText `json:"ids,omitempty"`
	// HasMore is true if some ids didn't fit.
	HasMore bool `json:"more,omitempty"`
}

// NoteUnreadInserts replaces Facts.UnreadInserts, unless another session has claimed the checkpoint since the given epoch.
// The map must not be nil.
func (r *Record) NoteUnreadInserts(ctx context.Context, epoch int64, byOID map[uint32]UnreadInserts) error {
	_, err := r.conn.Exec(ctx, `update `+r.tables.Kept(postgres.CheckpointsTable)+` set facts = facts || $2 where slot = $1 and epoch = $3`,
		r.tables.Slot, Facts{UnreadInserts: byOID}, epoch)
	return fault.Wrap(err, "record the facts of slot %s", r.tables.Slot)
}
