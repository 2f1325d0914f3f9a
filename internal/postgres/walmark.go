package postgres

import (
	"context"
	"fmt"

	"github.com/jackc/pglogrepl"
)

// MarkPrefix is that of a mark's logical message. A mark needs no signature, since it publishes nothing.
const MarkPrefix = "outbox-relay wait"

// WriteMark writes a mark, and returns where it ends. Its commit waits for no standby. A relay of an older release writes
// no checkpoint for less than a kibibyte without events, so the message is longer.
func WriteMark(ctx context.Context, conn Queryer) (end pglogrepl.LSN, err error) {
	text, err := Value[string](ctx, conn, `select pg_catalog.pg_logical_emit_message(true, '`+MarkPrefix+`', repeat(' ', 2048))::text
		from pg_catalog.set_config('synchronous_commit', 'local', true)`)
	if err != nil {
		return 0, fmt.Errorf("write a message to WAL: %w", err)
	}
	return ParseLSN(text)
}
