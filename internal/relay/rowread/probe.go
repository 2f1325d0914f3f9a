package rowread

import (
	"context"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
)

// The probes in this file take one round trip, and wait for no lock. They catch their errors, so Postgres logs nothing even
// if a probe runs for each event. Each returns the OIDs of the tables that it finds.

// ListUnreadable finds the tables that a Reader can't read at this moment, as for a lock or a missing privilege.
func ListUnreadable(ctx context.Context, conn *pgx.Conn, tables []outbox.Table) []uint32 {
	return probeTables(ctx, conn, tables, readNoRow, "others")
}

// ListReadLocked finds the tables whose rows can't be read because of a lock.
func ListReadLocked(ctx context.Context, conn *pgx.Conn, tables []outbox.Table) []uint32 {
	return probeTables(ctx, conn, tables, readNoRow, "lock_not_available")
}

// ListWriteLocked finds the tables that are locked against writes. It doesn't see a lock on only a partition, an index or a row.
func ListWriteLocked(ctx context.Context, conn *pgx.Conn, tables []outbox.Table) []uint32 {
	return probeTables(ctx, conn, tables, func(table outbox.Table) string { return mapping.TakeWriteLock(table.String()) }, "lock_not_available")
}

// readNoRow returns a PL/pgSQL statement that needs the same locks and privileges as a Reader.
func readNoRow(table outbox.Table) string {
	columns := mapping.NewRowScanner(table.Mapping()).Columns(table.Layout.Columns)
	return `execute ` + quote.Literal(`select `+columns+` from `+table.String()+` e limit 0`)
}

// probeTables finds the tables whose statement raises the given PL/pgSQL condition. It ignores any other error, which the caller's
// own statement then gets.
func probeTables(ctx context.Context, conn *pgx.Conn, tables []outbox.Table, statement func(outbox.Table) string, condition string) (oids []uint32) {
	postgres.ReadTogether(ctx, conn, tables, func(table outbox.Table, send postgres.Send) {
		// A lock_timeout of 0 would turn the timeout off.
		attempt := `begin
				set local lock_timeout = '1ms';
				` + statement(table) + `;
			exception when ` + condition + ` then
				set local outbox_relay.probe_failed = 'yes';
			end`
		var hasFailed bool
		var batch pgx.Batch
		batch.Queue(`do ` + quote.Literal(attempt))
		batch.Queue(`select (pg_catalog.current_setting('outbox_relay.probe_failed', true) = 'yes') is true`).
			QueryRow(func(row pgx.Row) error { return row.Scan(&hasFailed) })
		if send(&batch) == nil && hasFailed {
			oids = append(oids, table.Layout.OID)
		}
	})
	return oids
}

// AwaitLocksOfEndedTransactions waits, for up to 250 ms, until no transaction that has ended still has an exclusive lock. Postgres
// makes a commit visible before it releases the locks, so a probe could take a transaction's own lock for a reason to skip its events.
// Source: CommitTransaction in xact.c. An exclusive lock comes with a transaction id, and the id goes first.
//
// It doesn't wait after an error, since a service may withhold pg_locks.
func AwaitLocksOfEndedTransactions(ctx context.Context, conn *pgx.Conn) {
	_, _ = conn.Exec(ctx, `do $$ begin
			for attempt in 1..250 loop
				exit when not exists (select from pg_catalog.pg_locks l join pg_catalog.pg_stat_activity a using (pid)
					where l.locktype = 'relation' and l.mode = 'AccessExclusiveLock' and l.granted and a.backend_xid is null);
				perform pg_catalog.pg_sleep(0.001), pg_catalog.pg_stat_clear_snapshot();
			end loop;
		exception when others then
			null;
		end $$`)
}

// ListLockedWith returns the OIDs of all relations that can't be read because of the transaction that has locked the given table.
// It returns none after an error, since a service may withhold pg_locks.
func ListLockedWith(ctx context.Context, conn *pgx.Conn, table outbox.Table) []uint32 {
	oids, _ := postgres.Value[[]uint32](ctx, conn, `with held as materialized (
			select relation, virtualtransaction from pg_catalog.pg_locks
			where locktype = 'relation' and mode = 'AccessExclusiveLock' and granted
				and database = `+postgres.DatabaseOID+`)
		select array(select relation from held where virtualtransaction in (select virtualtransaction from held where relation = $1))`, table.Layout.OID)
	return oids
}

// ReadSweepable says for each of the table's own ids whether its row is pending and due. An id without a row is missing from the result.
func ReadSweepable(ctx context.Context, conn *pgx.Conn, table outbox.Table, ids []string) (map[string]bool, error) {
	m := table.Mapping()
	rows, _ := conn.Query(ctx, `select `+m.ID()+`, (`+m.State()+` = 'pending' and `+m.IsDue()+`) is true from `+m.Name+` e where `+m.IsAmong("$1"),
		m.Argument(ids...))
	byID := map[string]bool{}
	var id string
	var isSweepable bool
	_, err := pgx.ForEachRow(rows, []any{&id, &isSweepable}, func() error {
		byID[id] = isSweepable
		return nil
	})
	return byID, fault.Wrap(err, "look for rows of %s", table)
}
