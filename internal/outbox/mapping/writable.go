package mapping

import (
	"context"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
)

// writableWait is below the default deadlock_timeout, after which log_lock_waits would write a line.
const writableWait = "900ms"

// AwaitWritable waits for each of the tables, which are quoted for SQL, until no lock prevents writes to it. It gives up if one is
// still locked after writableWait. Postgres logs nothing then, so it can be called in a loop.
//
// The connection must be outside a transaction, so that it holds no lock while it waits and can't cause a deadlock.
func AwaitWritable(ctx context.Context, conn *pgx.Conn, tables ...string) (isLocked bool, _ error) {
	for _, table := range tables {
		attempt := `begin
				` + TakeWriteLock(table) + `;
			exception when lock_not_available then
				set local outbox_relay.is_locked = 'yes';
			end`
		results, err := conn.PgConn().Exec(ctx, `set local lock_timeout = '`+writableWait+`'; do `+quote.Literal(attempt)+`;
			select 1 where pg_catalog.current_setting('outbox_relay.is_locked', true) = 'yes'`).ReadAll()
		if err != nil {
			return false, fault.Wrap(err, "wait for a lock on %s", table)
		}
		if len(results[len(results)-1].Rows) > 0 {
			return true, nil
		}
	}
	return false, nil
}

// TakeWriteLock returns PL/pgSQL that waits for the lock that a write to the table needs. The table's name must be quoted for SQL.
//
// The code gets that lock by preparing a DELETE. Unlike LOCK TABLE, that needs no privilege, and it locks no partition or index. A lock
// timeout can leave the prepared statement behind, so the code first deallocates any old one.
func TakeWriteLock(table string) string {
	return `if exists (select from pg_catalog.pg_prepared_statements where name = 'outbox_relay_awaits_lock') then
			deallocate outbox_relay_awaits_lock;
		end if;
		prepare outbox_relay_awaits_lock as delete from ` + table + ` where false;
		deallocate outbox_relay_awaits_lock`
}
