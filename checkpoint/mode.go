package checkpoint

import (
	"context"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/record"
	"outbox-relay/sink/route"
)

// The format of a checkpoint's row. A release refuses one that it doesn't know, rather than guess what the row means.
const (
	// firstFormat means the same as ownStreamFormat. It is only read.
	firstFormat = 1
	// ownStreamFormat is for OUTBOX_STREAM_MODE=own, outside a refill.
	ownStreamFormat = 2
	// anyStreamFormat is for OUTBOX_STREAM_MODE=any.
	anyStreamFormat = 3
	// refillFormat applies from BeginRefill to EndRefill.
	refillFormat = 4
)

// formatSQL returns the format that the row must have now, as an SQL literal.
func (s *Store) formatSQL() string {
	switch {
	case s.stream == route.AnyStream:
		return strconv.Itoa(anyStreamFormat)
	case s.isRefilling:
		return strconv.Itoa(refillFormat)
	}
	return strconv.Itoa(ownStreamFormat)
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
			foreign_seen = false, others_subject = null, format = `+s.formatSQL(),
		`, older as (delete from {history} h using changed where h.slot = changed.slot)`+trimRecent("0"), pgx.NamedArgs{"stream": stream, "created": created, "last": last})
}
