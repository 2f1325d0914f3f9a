package checkpoint

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
)

// ContinueAfter sets the checkpoint's sequence to the end of the stream, so that publishing continues there even if the stream
// has lost messages for good. The arguments are the stream's last sequence and its creation time.
func (s *Store) ContinueAfter(ctx context.Context, last uint64, created time.Time) error {
	return s.change(ctx, "record the stream's end in the", `stream_sequence = @last, stream_created_at = @created, message_id = null,
			unrecorded_bound = 0, foreign_seen = false, updated_at = now()`,
		`, older as (delete from {history} h using changed where h.slot = changed.slot)`+trimRecent("0"), pgx.NamedArgs{"last": last, "created": created})
}
