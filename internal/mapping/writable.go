package mapping

import (
	"context"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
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
		results, err := conn.PgConn().Exec(ctx, `set local lock_timeout = '`+writableWait+`'; do `+postgres.Literal(attempt)+`;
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

// TakeWriteLock returns PL/pgSQL statements that wait for the lock which a write takes on the table, whose name is quoted for SQL.
//
// Preparing a DELETE locks none of the table's partitions or indexes. Unlike LOCK TABLE, it needs no privilege.
// If the lock's timeout fires just after the lock was granted, the prepared statement stays, since no rollback removes one.
// So the next call removes it first.
func TakeWriteLock(table string) string {
	return `if exists (select from pg_catalog.pg_prepared_statements where name = 'outbox_relay_awaits_lock') then
			deallocate outbox_relay_awaits_lock;
		end if;
		prepare outbox_relay_awaits_lock as delete from ` + table + ` where false;
		deallocate outbox_relay_awaits_lock`
}
