package rowread

import (
	"context"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/mapping"
	"outbox-relay/internal/postgres"
	"outbox-relay/outbox"
)

// ListUnreadable returns the OIDs of the tables that a Reader can't read at this moment, as for a lock or a missing privilege.
// It takes one round trip and waits for no lock. Postgres logs nothing, so it can be called for each event.
//
// If the probe itself fails, the table counts as readable: the caller's own statement then gets the error.
func ListUnreadable(ctx context.Context, conn *pgx.Conn, tables []outbox.Table) (oids []uint32) {
	postgres.ReadTogether(ctx, conn, tables, func(table outbox.Table, send postgres.Send) {
		columns := mapping.NewRowScanner(table.Mapping()).Columns(table.Layout.Columns, "0")
		attempt := `begin
				set local lock_timeout = '` + postgres.NoLockWait + `';
				execute ` + postgres.Literal(`select `+columns+` from `+table.String()+` e limit 0`) + `;
			exception when others then
				set local outbox_relay.is_unreadable = 'yes';
			end`
		var isUnreadable bool
		var batch pgx.Batch
		batch.Queue(`do ` + postgres.Literal(attempt))
		batch.Queue(`select (pg_catalog.current_setting('outbox_relay.is_unreadable', true) = 'yes') is true`).
			QueryRow(func(row pgx.Row) error { return row.Scan(&isUnreadable) })
		if send(&batch) == nil && isUnreadable {
			oids = append(oids, table.Layout.OID)
		}
	})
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
