package checkpoint

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/postgres"
	"outbox-relay/outbox"
)

// Remains is what a relay has in its database, apart from its slot.
type Remains struct {
	Publication bool   // it exists
	Shared      string // why others may use the publication, too; empty: nobody does
	Waiting     int    // outcomes that are not written to their rows yet
	Kept        int    // parked events whose row is gone: only this copy is left of them
}

// Remains looks for what belongs to the relay.
func (s *Store) Remains(ctx context.Context) (r Remains, err error) {
	var others, tables []string
	err = s.row(ctx, `select p.oid is not null,
			array(select slot from {checkpoints} where slot <> $1 order by 1),
			case when p.puballtables or exists (select from pg_catalog.pg_publication_namespace n where n.pnpubid = p.oid)
				then array['all tables, or those of a schema']
				else array(select r.prrelid::regclass::text from pg_catalog.pg_publication_rel r
					where r.prpubid = p.oid and r.prrelid is distinct from pg_catalog.to_regclass($3) order by 1) end,
			(select count(*) from {leftovers} where slot = $1 and waiting),
			(select count(*) from {leftovers} where slot = $1 and not waiting)
		from (select) as one left join pg_catalog.pg_publication p on p.pubname = $2`, s.table.Slot, s.table.Publication, s.table.String()).
		Scan(&r.Publication, &others, &tables, &r.Waiting, &r.Kept)
	if err != nil {
		return r, fmt.Errorf("look for what belongs to slot %s: %w", s.table.Slot, err)
	}
	switch {
	case len(others) > 0:
		r.Shared = "relays with other slots may use it: " + strings.Join(others, ", ")
	case len(tables) > 0:
		r.Shared = "it publishes more than this table: " + strings.Join(tables, ", ")
	}
	return r, nil
}

// Dropped is what Drop has removed.
type Dropped struct {
	Rows        map[string]int64 // how many rows of the relay's own tables, by the table's name
	Publication bool
}

// Drop removes the relay's rows, its publication unless others may use it, and its slot if slot is true.
// The slot comes last, since dropping it can't be undone: if anything fails before, everything stays as it
// was. Drop can be repeated.
func (s *Store) Drop(ctx context.Context, r Remains, slot bool) (Dropped, error) {
	d := Dropped{Rows: map[string]int64{}, Publication: r.Publication && r.Shared == ""}
	err := pgx.BeginFunc(ctx, s.conn, func(tx pgx.Tx) error {
		for _, own := range outbox.OwnTables {
			tag, err := tx.Exec(ctx, `delete from `+s.table.Kept(own)+` where slot = $1`, s.table.Slot)
			if err != nil {
				return fmt.Errorf("delete the rows of slot %s from %s: %w", s.table.Slot, own, err)
			}
			d.Rows[own] = tag.RowsAffected()
		}
		if d.Publication {
			if _, err := tx.Exec(ctx, `drop publication `+postgres.Quote(s.table.Publication)); err != nil {
				return fmt.Errorf("drop publication %s: %w", s.table.Publication, err)
			}
		}
		if !slot {
			return nil
		}
		if _, err := tx.Exec(ctx, `select pg_catalog.pg_drop_replication_slot($1)`, s.table.Slot); err != nil {
			return fmt.Errorf("drop slot %s: %w", s.table.Slot, err)
		}
		return nil
	})
	return d, err
}
