// Package walmark lets a command find out when the relay has passed the present. The command writes a mark into WAL.
// The relay records its position as soon as it has read the mark, and tries refused outcomes again.
package walmark

import (
	"context"
	"fmt"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/lsn"
)

// Prefix is that of a mark's logical message. A mark needs no signature, since it publishes nothing.
const Prefix = "outbox-relay wait"

// Write writes a mark, and returns where it ends. Its commit waits for no standby. A relay of an older release writes
// no checkpoint for less than a kibibyte without events, so the message is longer.
func Write(ctx context.Context, conn postgres.Queryer) (end pglogrepl.LSN, err error) {
	text, err := postgres.Value[string](ctx, conn, `select pg_catalog.pg_logical_emit_message(true, '`+Prefix+`', repeat(' ', 2048))::text
		from pg_catalog.set_config('synchronous_commit', 'local', true)`)
	if err != nil {
		return 0, fmt.Errorf("write a message to WAL: %w", err)
	}
	return lsn.Parse(text)
}
