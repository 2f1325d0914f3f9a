package inspect

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
)

// CheckLargeObjectsIfAllowed is CheckLargeObjects for work that continues without the check if its catalog is revoked.
func CheckLargeObjectsIfAllowed(ctx context.Context, conn *pgx.Conn, t outbox.Table) error {
	if isAllowed, err := postgres.MayReadCatalogs(ctx, conn, "pg_largeobject_metadata"); !isAllowed {
		return fault.Wrap(err, "look for large objects")
	}
	return CheckLargeObjects(ctx, conn, t)
}

// CheckLargeObjects refuses a payload whose values are the numbers of large objects, as with JPA's @Lob. It reads a few rows, and
// none in a database without large objects, or under row level security.
func CheckLargeObjects(ctx context.Context, conn postgres.Queryer, t outbox.Table) error {
	m := t.Mapping()
	columns := slices.DeleteFunc(append([]string{t.Columns.Name("payload")}, t.Columns.PayloadColumns...), func(name string) bool {
		return !slices.Contains([]string{"oid", "text", "character varying"}, m.Types[name])
	})
	if len(columns) == 0 {
		return nil
	}
	if exists, err := postgres.Value[bool](ctx, conn, `select exists (select from pg_catalog.pg_largeobject_metadata)
		and not pg_catalog.row_security_active($1::text)`, m.Name); !exists {
		return fault.Wrap(err, "look for large objects")
	}
	for _, name := range columns {
		refers, err := postgres.Value[bool](ctx, conn, `select bool_and(case when value !~ '^[0-9]{1,10}$' then false when value::bigint >= 2 ^ 32 then false
				else exists (select from pg_catalog.pg_largeobject_metadata where oid = value::oid) end) is true
			from (select left(`+postgres.Quote(name)+`::text, 11) as value from `+m.Name+` limit 20) as sample where value is not null`)
		if refers {
			return mapping.LargeObjectFault(postgres.Quote(name), m.Name)
		}
		if err != nil {
			return fault.Wrap(err, "read payloads of %s", t)
		}
	}
	return nil
}
