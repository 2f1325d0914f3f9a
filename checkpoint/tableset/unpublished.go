package tableset

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// Unpublished returns the quoted names of the tables that match OUTBOX_TABLE and aren't in the publication, whether a
// wildcard matches them or they are named in full.
func Unpublished(ctx context.Context, conn *pgx.Conn, configured outbox.Table) ([]string, error) {
	_, matched, err := configured.Join(ctx, conn)
	if _, isMissing := errors.AsType[*fault.Error](err); err != nil && !isMissing { // a missing table has a report of its own
		return nil, err
	}
	var schemas, names []string
	exact := configured.Exact()
	for _, t := range exact {
		schemas = append(schemas, t.Schema)
		names = append(names, t.Name)
	}
	places, err := postgres.Value[[]int](ctx, conn, `select array(
		select place - 1 from unnest($1::name[], $2::name[]) with ordinality as given (schema, name, place)
			join pg_catalog.pg_namespace n on n.nspname = given.schema join pg_catalog.pg_class c on c.relnamespace = n.oid and c.relname = given.name
		where not exists (select from pg_catalog.pg_publication p join pg_catalog.pg_publication_rel r on r.prpubid = p.oid
			where p.pubname = $3 and r.prrelid = c.oid) order by place)`, schemas, names, configured.Publication)
	for _, place := range places {
		matched = append(matched, exact[place].String())
	}
	return matched, fault.Wrap(err, "read the tables of publication %s", configured.Publication)
}
