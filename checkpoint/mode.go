package checkpoint

import (
	"context"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/route"
)

// anyStreamFormat is the checkpoint's format version with OUTBOX_STREAM_MODE=any. Releases without that mode refuse this version.
const anyStreamFormat = 3

// chooseFormat returns the SQL expression for the checkpoint's format version, which depends on OUTBOX_STREAM_MODE. The
// argument is the expression to use in the mode "own", outside a refill.
func (s *Store) chooseFormat(ofOwnStream string) string {
	switch {
	case s.stream == route.AnyStream:
		return strconv.Itoa(anyStreamFormat)
	case s.isRefilling:
		return strconv.Itoa(refillFormat)
	}
	return ofOwnStream
}

// SwitchStream records a change of OUTBOX_STREAM_MODE, both in the stored checkpoint and in c. The remaining arguments are the
// new stream's name, creation time and last sequence.
func (s *Store) SwitchStream(ctx context.Context, c *record.Checkpoint, stream string, created time.Time, last uint64) error {
	s.stream = stream
	c.Stream = stream
	c.StreamCreated = created
	c.Sequence = last
	c.MessageID = ""
	c.Foreign = false
	c.Others = ""
	return s.change(ctx, "change the stream mode of the", `stream = @stream, stream_created_at = @created, stream_sequence = @last, message_id = null,
			foreign_seen = false, others_subject = null, format = `+s.chooseFormat("2"),
		`, older as (delete from {history} h using changed where h.slot = changed.slot)`+trimRecent("0"), pgx.NamedArgs{"stream": stream, "created": created, "last": last})
}
