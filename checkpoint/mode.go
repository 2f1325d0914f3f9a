package checkpoint

import (
	"context"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/route"
)

// anyStreamFormat is the format of every row whose stream is route.AnyStream, so that older releases refuse it.
const anyStreamFormat = 3

// chooseFormat returns the SQL for the format of the row that was created or claimed last. ofOwnStream is that for a stream of the relay's own.
func (s *Store) chooseFormat(ofOwnStream string) string {
	if s.stream == route.AnyStream {
		return strconv.Itoa(anyStreamFormat)
	}
	return ofOwnStream
}

// SwitchStream records a change of OUTBOX_STREAM_MODE, and updates c. The next event follows the sequence last of that stream.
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
		`, older as (delete from {history} h using changed where h.slot = changed.slot)`, pgx.NamedArgs{"stream": stream, "created": created, "last": last})
}
