package tableset

import (
	"context"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// catalog has tables that exist, by OID.
type catalog map[uint32]catalogTable

type catalogTable struct {
	name       Name
	matches    bool   // OUTBOX_TABLE names it
	membership string // see Entry; empty: the publication doesn't have it
}

func (t catalogTable) isMember() bool { return t.matches && t.membership != "" }

// matchesPattern is the condition that nspname and relname match an additional table of OUTBOX_TABLE.
const matchesPattern = `exists (select from unnest(@schemas::text[], @names::text[]) as m(schema, name) where nspname like m.schema and relname like m.name offset 0)`

// withPatterns adds the arguments of matchesPattern.
func withPatterns(first outbox.Table, args pgx.NamedArgs) pgx.NamedArgs {
	var schemas, names []string
	for _, p := range first.More {
		schemas = append(schemas, p.Schema)
		names = append(names, p.Name)
	}
	args["schemas"] = schemas
	args["names"] = names
	return args
}

// readCatalog looks up the tables with these OIDs, and with members also all that are published and match. It takes
// no lock on them, and needs no privilege.
func readCatalog(ctx context.Context, conn *pgx.Conn, first outbox.Table, oids []uint32, members bool) (catalog, error) {
	rows, _ := conn.Query(ctx, `with publication as (select oid from pg_catalog.pg_publication where pubname = @publication)
		select * from (select wanted.oid, nspname::text, relname::text, wanted.oid = @first::oid or not relispartition and `+matchesPattern+` as matches,
			coalesce((select concat_ws(' ', r.oid, r.xmin) from pg_catalog.pg_publication_rel r where r.prrelid = wanted.oid and r.prpubid = (table publication)), '')
		from (select unnest(@oids::oid[]) union select prrelid from pg_catalog.pg_publication_rel where @members::bool and prpubid = (table publication)) as wanted(oid),
			lateral (select relname, relispartition, (select nspname from pg_catalog.pg_namespace n where n.oid = relnamespace)
				from pg_catalog.pg_class c where c.oid = wanted.oid and relkind in ('r', 'p') offset 0) as class) as found
		where matches or oid = any (@oids::oid[])`,
		withPatterns(first, pgx.NamedArgs{"publication": first.Publication, "first": first.Layout.OID, "oids": oids, "members": members}))
	found := catalog{}
	var oid uint32
	var t catalogTable
	_, err := pgx.ForEachRow(rows, []any{&oid, &t.name.Schema, &t.name.Table, &t.matches, &t.membership}, func() error {
		found[oid] = t
		return nil
	})
	return found, fault.Wrap(err, "look for the tables of OUTBOX_TABLE")
}

// matchName reports whether OUTBOX_TABLE has an additional table of this name, whether or not it exists.
func matchName(ctx context.Context, conn *pgx.Conn, first outbox.Table, name Name) (matches bool, err error) {
	err = conn.QueryRow(ctx, `select `+matchesPattern+` from (values (@schema::text, @table::text)) as given(nspname, relname)`,
		withPatterns(first, pgx.NamedArgs{"schema": name.Schema, "table": name.Table})).Scan(&matches)
	return matches, fault.Wrap(err, "compare %s with OUTBOX_TABLE", name)
}

// FindAll returns the first table together with every existing table that is or was the relay's: those of the roster, under
// whatever name, and those that are published and match OUTBOX_TABLE. Of their layouts only the OIDs are known.
func FindAll(ctx context.Context, conn *pgx.Conn, first outbox.Table) (_ outbox.Table, err error) {
	if first.Layout.OID, err = postgres.Value[uint32](ctx, conn, `select $1::text::pg_catalog.regclass::oid`, first.String()); err != nil {
		return first, fault.Wrap(err, "look for table %s", first)
	}
	roster, err := ReadRoster(ctx, conn, first)
	if err != nil {
		return first, err
	}
	found, err := readCatalog(ctx, conn, first, roster.OIDs(), true)
	var additional []outbox.Table
	for oid, table := range found {
		if oid != first.Layout.OID {
			additional = append(additional, outbox.Table{Schema: table.name.Schema, Name: table.name.Table, Layout: outbox.Layout{OID: oid}})
		}
	}
	return first.WithTables(additional), err
}
