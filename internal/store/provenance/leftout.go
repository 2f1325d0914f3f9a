package provenance

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/outbox"
)

// With OUTBOX_BACKFILL=false, the relay leaves the rows pending that its slot doesn't deliver. The checkpoint has a
// transaction id that is newer than all of them, so a row that is pending again since then can be told apart.

// NoteLeftOut records that pending rows of earlier transactions may be left out. Unless there are new such rows, it
// keeps a record that exists. Before migrate has added the column, it does nothing.
func NoteLeftOut(ctx context.Context, conn *pgx.Conn, tables outbox.Table, hasNewRows bool) error {
	_, err := conn.Exec(ctx, `update `+tables.Kept("outbox_relay_checkpoints")+` set left_out_xid = pg_catalog.pg_current_xact_id()
		where slot = $1 and ($2 or left_out_xid is null)`, tables.Slot, hasNewRows)
	if postgres.IsMissingColumn(err) {
		return nil
	}
	return fault.Wrap(err, "record that pending rows are left out")
}

// ReadLeftOut returns a condition for the rows e that were written since that record. It is empty if there is no
// record that can be used.
func ReadLeftOut(ctx context.Context, conn *pgx.Conn, tables outbox.Table) (isNewer string, err error) {
	xid, err := postgres.Value[*uint32](ctx, conn, `select (select xid % (1::bigint << 32)
		from (select * from `+tables.Kept(postgres.CheckpointsTable)+postgres.WhereSlot("$1")+`) c,
			cast(pg_catalog.to_jsonb(c) ->> 'left_out_xid' as bigint) xid
		where pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())::text::bigint - xid between 0 and $2)`, tables.Slot, MaxXIDAge)
	if err != nil || xid == nil {
		return "", fault.Wrap(err, "read which rows are left out")
	}
	return fmt.Sprintf(`pg_catalog.age(e.xmin) between 0 and pg_catalog.age('%d'::xid)`, *xid), nil
}

// HasLeftOutRows reports whether one of the first rows of the first table is older than that record.
func HasLeftOutRows(ctx context.Context, conn *pgx.Conn, t outbox.Table) (bool, error) {
	isNewer, err := ReadLeftOut(ctx, conn, t)
	if isNewer == "" {
		return false, err
	}
	found, err := postgres.Value[bool](ctx, conn, `select exists (select from (select xmin from `+t.String()+` limit 1000) e where not (`+isNewer+`))`)
	return found, fault.Wrap(err, "look for old rows of %s", t)
}
