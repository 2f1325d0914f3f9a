package postgres

import (
	"context"
	"fmt"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
)

// CatchUpPrefix is that of a catch-up request: the logical message by which a command such as `outbox-relay wait` asks the relay to
// catch up. It needs no signature, since it publishes nothing.
const CatchUpPrefix = "outbox-relay wait"

// RequestCatchUp writes a catch-up request, and returns an LSN between it and its commit. That commit waits for no standby.
//
// On Aurora, pg_logical_emit_message can return an unrelated LSN, so the insert position is used. Unlike the write position,
// that is also after the commits of sessions with synchronous_commit=off.
func RequestCatchUp(ctx context.Context, conn Queryer) (end pglogrepl.LSN, err error) {
	text, err := Value[string](ctx, conn, `select pg_catalog.pg_current_wal_insert_lsn()::text
		from pg_catalog.set_config('synchronous_commit', 'local', true), pg_catalog.pg_logical_emit_message(true, '`+CatchUpPrefix+`', '')`)
	if err != nil {
		return 0, fmt.Errorf("write a message to WAL: %w", err)
	}
	return ParseLSN(text)
}

// WriteMessage writes a logical message in a transaction of its own. That commit waits for no standby.
func WriteMessage(ctx context.Context, conn *pgx.Conn, prefix, content string) error {
	_, err := conn.Exec(ctx, `select from pg_catalog.set_config('synchronous_commit', 'local', true), pg_catalog.pg_logical_emit_message(true, $1::text, $2::text)`,
		prefix, content)
	if err != nil {
		return fmt.Errorf("write a message to WAL: %w", err)
	}
	return nil
}
