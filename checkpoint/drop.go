package checkpoint

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// Remains is what a relay has in its database, apart from its slot.
type Remains struct {
	Publication bool   // it exists
	Shared      string // why others may use the publication, too; empty: nobody does
	Waiting     int    // outcomes that are not written to their rows yet
	Kept        int    // parked events whose row is gone: only this copy is left of them
	Unverified  int    // skipped events of outbox_emit that may be genuine: only this copy is left of them
}

// Remains looks for what belongs to the relay. The store's table must have all additional tables, with their OIDs.
func (s *Store) Remains(ctx context.Context) (r Remains, err error) {
	var others, tables []string
	var hasSkips bool
	err = s.row(ctx, `select p.oid is not null,
			array(select slot from {checkpoints} where slot <> $1 order by 1),
			case when p.puballtables or exists (select from pg_catalog.pg_publication_namespace n where n.pnpubid = p.oid)
				then array['all tables, or those of a schema']
				else array(select r.prrelid::regclass::text from pg_catalog.pg_publication_rel r
					where r.prpubid = p.oid and r.prrelid is distinct from pg_catalog.to_regclass($3) and r.prrelid <> all ($4::oid[]) order by 1) end,
			(select count(*) from {leftovers} where slot = $1 and waiting),
			(select count(*) from {leftovers} where slot = $1 and not waiting),
			pg_catalog.to_regclass($5) is not null
		from (select) as one left join pg_catalog.pg_publication p on p.pubname = $2`,
		s.table.Slot, s.table.Publication, s.table.String(), s.tableOIDs(), s.table.Kept(postgres.SkippedTable)).
		Scan(&r.Publication, &others, &tables, &r.Waiting, &r.Kept, &hasSkips)
	if err == nil && hasSkips { // a body without an id is no event
		r.Unverified, err = postgres.Value[int](ctx, s.conn, `select count(*) from `+s.table.Kept(postgres.SkippedTable)+`
			where slot = $1 and id is not null and body is not null`, s.table.Slot)
	}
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

// tableOIDs returns the OIDs of the relay's outboxes, as far as their layouts are known.
func (s *Store) tableOIDs() (oids []uint32) {
	for _, table := range s.table.All() {
		oids = append(oids, table.Layout.OID)
	}
	return oids
}

// Dropped is what Drop has removed.
type Dropped struct {
	Rows        map[string]int64 // how many rows of the relay's own tables, by the table's name
	Kept        map[string]int64 // the same for the rows that stay, since they belong to the outbox and not to the slot
	Publication bool
}

// Drop removes the relay's rows, its publication unless others may use it, and its slot if slot is true.
// The slot comes last, since dropping it can't be undone: if anything fails before, everything stays as it
// was. Drop can be repeated.
func (s *Store) Drop(ctx context.Context, r Remains, slot bool) (Dropped, error) {
	d := Dropped{Rows: map[string]int64{}, Kept: map[string]int64{}, Publication: r.Publication && r.Shared == ""}
	err := pgx.BeginFunc(ctx, s.conn, func(tx pgx.Tx) error {
		for _, own := range postgres.OwnTablesFor(s.table.Columns.AsIs) {
			if err := s.dropRows(ctx, own, d); err != nil {
				return fmt.Errorf("delete the rows of slot %s from %s: %w", s.table.Slot, own.Name, err)
			}
		}
		if d.Publication {
			if _, err := tx.Exec(ctx, `drop publication `+postgres.Quote(s.table.Publication)); err != nil {
				return fmt.Errorf("drop publication %s: %w", s.table.Publication, err)
			}
		}
		if !slot {
			return nil
		}
		_, err := tx.Exec(ctx, `select pg_catalog.pg_drop_replication_slot($1)`, s.table.Slot)
		return fault.Wrap(err, "drop slot %s", s.table.Slot)
	})
	return d, err
}

// dropRows deletes the slot's rows from one of the relay's own tables, or counts the outbox's rows there, and adds the number to d.
func (s *Store) dropRows(ctx context.Context, own postgres.OwnTable, d Dropped) error {
	tables, err := s.findOwnTables(ctx, own)
	if err != nil {
		return err
	}
	for _, table := range tables {
		counts, sql, argument := d.Rows, `delete from `+table+` where slot = $1 returning 1`, any(s.table.Slot)
		switch own.Scope {
		case postgres.SlotScope:
		case postgres.RegistryScope:
			sql = `delete from ` + table + ` where slots = array[$1::name] returning 1`
		case postgres.OutboxScope:
			counts, sql, argument = d.Kept, `select from `+table+` where outbox::oid = any ($1::oid[])`, s.tableOIDs()
		}
		n, err := postgres.Value[int64](ctx, s.conn, `with found as (`+sql+`) select count(*) from found`, argument)
		if err != nil {
			return err
		}
		counts[own.Name] += n
	}
	return nil
}

// findOwnTables returns the existing tables of this kind, quoted for SQL. Of those that each schema has, it leaves out the ones that
// the role can't change, and the ones of another owner, whose triggers would run with the role's privileges.
func (s *Store) findOwnTables(ctx context.Context, own postgres.OwnTable) ([]string, error) {
	if !own.Emit {
		return postgres.Value[[]string](ctx, s.conn, `select array(select $1::text where pg_catalog.to_regclass($1) is not null)`, s.table.Kept(own.Name))
	}
	return postgres.Value[[]string](ctx, s.conn, `select array(select c.oid::regclass::text from pg_catalog.pg_class c
		where relname = $1 and relkind = 'r' and relowner = (select relowner from pg_catalog.pg_class where oid = pg_catalog.to_regclass($2))
			and has_schema_privilege(relnamespace, 'USAGE') and has_table_privilege(c.oid, 'SELECT') and has_table_privilege(c.oid, 'DELETE'))`,
		own.Name, s.table.Kept(postgres.CheckpointsTable))
}
