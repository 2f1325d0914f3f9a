package provenance

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// catalogTable is a table as the catalog has it now.
type catalogTable struct {
	OID          uint32
	Schema, Name string
	Publications []uint32 // those that list the table by name
}

func (t catalogTable) String() string { return postgres.Quote(t.Schema, t.Name) }

func (t catalogTable) sharesPublication(other catalogTable) bool {
	return slices.ContainsFunc(t.Publications, func(oid uint32) bool { return slices.Contains(other.Publications, oid) })
}

// hasTable recognizes a renamed table by its OID, and a restored or recreated one by its name.
func (r Relay) hasTable(t catalogTable) bool {
	name := t.String()
	return slices.ContainsFunc(r.tables, func(known Table) bool { return known.OID == t.OID || known.Name == name })
}

// CheckTableOfSlot returns a fault if the configured first table is known not to be its slot's.
func CheckTableOfSlot(ctx context.Context, conn *pgx.Conn, t outbox.Table) error {
	rows, _ := conn.Query(ctx, `select c.oid, nspname::text, relname::text, array(select prpubid from pg_catalog.pg_publication_rel where prrelid = c.oid)
		from pg_catalog.pg_class c join pg_catalog.pg_namespace n on n.oid = relnamespace
		where c.oid in (select prrelid from pg_catalog.pg_publication_rel union select pg_catalog.to_regclass($1)::oid) order by 1`, t.String())
	catalog, err := pgx.CollectRows(rows, pgx.RowToStructByPos[catalogTable])
	i := slices.IndexFunc(catalog, func(found catalogTable) bool { return found.String() == t.String() })
	if err != nil || i < 0 {
		return fault.Wrap(err, "read the published tables")
	}
	return judgeTableOfSlot(t.Slot, catalog[i], catalog, ListRelays(ctx, conn))
}

// judgeTableOfSlot refuses only on evidence: a table of the slot still exists, and this one is another slot's or in
// another publication. So a new tenant passes, and so does a table that was both restored and renamed.
func judgeTableOfSlot(slot string, table catalogTable, catalog []catalogTable, relays []Relay) error {
	var slotsTables []catalogTable
	var otherSlot string
	for _, relay := range relays {
		if relay.Slot != slot {
			if relay.hasTable(table) {
				otherSlot = relay.Slot
			}
			continue
		}
		slotsTables = slices.DeleteFunc(slices.Clone(catalog), func(t catalogTable) bool { return !relay.hasTable(t) })
		if relay.hasTable(table) || len(slotsTables) == 0 {
			return nil
		}
	}
	if len(slotsTables) == 0 || otherSlot == "" && slices.ContainsFunc(slotsTables, table.sharesPublication) {
		return nil
	}
	what := fmt.Sprintf("nothing was done: slot %s is for table %s, and this command has table %s", slot, slotsTables[0], table)
	if otherSlot != "" {
		what += ", which belongs to slot " + otherSlot
	}
	return &fault.Error{What: what, Remedy: fault.NameEnvFile + ", or set both OUTBOX_SLOT and OUTBOX_TABLE; the environment overrides a file"}
}

// FindTakenOut returns the tables that were removed from OUTBOX_TABLE, if no operator has accepted that gap yet. It omits tables that were
// dropped or renamed, or that another relay publishes now. Only Schema and Name are set in the results.
func (r *Record) FindTakenOut(ctx context.Context) (found []outbox.Table, err error) {
	var names []string
	for _, t := range r.OpenGaps().Of(TakenOutTable) {
		names = append(names, t.Table)
	}
	if names == nil {
		return nil, nil
	}
	rows, _ := r.conn.Query(ctx, `select c.oid, nspname::text, relname::text, '{}'::oid[]
		from pg_catalog.pg_class c join pg_catalog.pg_namespace n on n.oid = relnamespace
		where relkind in ('r', 'p') and '"' || replace(nspname, '"', '""') || '"."' || replace(relname, '"', '""') || '"' = any ($1::text[]) order by 2, 3`, names)
	catalog, err := pgx.CollectRows(rows, pgx.RowToStructByPos[catalogTable])
	relays := ListRelays(ctx, r.conn)
	for _, table := range catalog {
		if !slices.ContainsFunc(relays, func(relay Relay) bool { return relay.hasTable(table) }) {
			found = append(found, outbox.Table{Schema: table.Schema, Name: table.Name})
		}
	}
	return found, fault.Wrap(err, "look for tables that were taken out of OUTBOX_TABLE")
}
