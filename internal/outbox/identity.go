package outbox

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// CheckIdentity asks Postgres to plan what the relay does to rows, of the table and of its own tables;
// EXPLAIN changes nothing. Postgres refuses such a statement, whoever sends it, where another publication
// publishes updates or deletes of the table, and the table has no replica identity or the publication does
// not list its columns.
func (t Table) CheckIdentity(ctx context.Context, conn *pgx.Conn) error {
	m := t.Mapping()
	row := m.IsAmong("array(select null::text)") // the planner can't tell that it finds none
	statements := []string{`with ` + m.Publish("published", row) + `, ` + m.Fail("failed", row, "null::jsonb", "null::jsonb") + ` select`}
	for _, own := range postgres.OwnTables {
		column := "slot"
		if own.Scope == postgres.OutboxScope {
			column = "id"
		}
		if own.Required {
			statements = append(statements, fmt.Sprintf(`update %s set %[2]s = %[2]s where %[2]s = ''`, t.Kept(own.Name), column))
		}
	}
	for _, statement := range statements {
		_, err := conn.Exec(ctx, `explain `+statement)
		var pgErr *pgconn.PgError
		switch {
		case errors.As(err, &pgErr) && (pgErr.Code == pgerrcode.ObjectNotInPrerequisiteState || pgErr.Code == pgerrcode.InvalidColumnReference):
			return t.identityFault(ctx, conn, pgErr)
		case err != nil:
			return fmt.Errorf("check that table %s can be updated: %w", t, err)
		}
	}
	return nil
}

// family selects the table $1 and its partitions.
var family = postgres.TableTree("pg_catalog.to_regclass($1)")

// identityFault explains the refusal, and asks the catalog for the statements that end it: a replica
// identity for each table or partition that has none.
func (t Table) identityFault(ctx context.Context, conn *pgx.Conn, refused *pgconn.PgError) error {
	f := &fault.Error{What: "no outcome can be recorded, since Postgres refuses it: " + refused.Message, Cause: refused,
		Remedy: "another publication publishes updates or deletes of the table: as the table's owner, give it a replica identity"}
	// relreplident is f for the whole row, n for nothing, d for the primary key, i for another index; the
	// last two identify a row only if that index exists.
	ask := `select array(select format('ALTER TABLE %s REPLICA IDENTITY %s', c.oid::regclass,
			case when exists (select from pg_catalog.pg_index i where i.indrelid = c.oid and i.indisprimary) then 'DEFAULT' else 'FULL' end)
		from ` + family + ` l join pg_catalog.pg_class c on c.oid = l.relid
		where c.relkind = 'r' and not case c.relreplident when 'f' then true when 'n' then false
			else exists (select from pg_catalog.pg_index i where i.indrelid = c.oid
				and case c.relreplident when 'd' then i.indisprimary else i.indisreplident end) end)`
	if refused.Code != pgerrcode.ObjectNotInPrerequisiteState {
		f.What += ": " + refused.Detail
		f.Remedy = "another publication publishes updates or deletes of the table, but not all of its columns or rows: ask its owner to publish " +
			"only inserts, or to list and filter by the columns of the replica identity"
		return f
	}
	var statements []string
	if err := conn.QueryRow(ctx, ask, t.String()).Scan(&statements); err != nil {
		return fmt.Errorf("look for the publications of table %s: %w", t, err)
	}
	f.SQL = strings.Join(statements, "; ")
	return f
}
