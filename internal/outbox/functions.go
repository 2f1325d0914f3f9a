package outbox

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// Trigger is the one that migrate makes, which fills id, status and created_at of a new row.
type Trigger struct {
	Name        string // on_<table>_create
	There       bool   // it exists
	Enabled     bool   // it fires for the application's inserts
	Function    string // the function that it calls, as SQL names it
	Unqualified bool   // the function finds gen_random_ulid() by the search_path of whoever inserts
}

// ReadTrigger reads the table's trigger. The function's source is searched, without its comments, for a
// call of gen_random_ulid() that names no schema; a search_path of the function's own makes that harmless.
func (t Table) ReadTrigger(ctx context.Context, conn *pgx.Conn) (g Trigger, err error) {
	g.Name = postgres.TriggerName(t.Name)
	err = conn.QueryRow(ctx, `select g.oid is not null, coalesce(g.tgenabled in ('O', 'A'), false), coalesce(f.oid::pg_catalog.regprocedure::text, ''),
			coalesce(pg_catalog.regexp_replace(f.prosrc, '--[^\n]*', '', 'g') ~ '(^|[^."[:alnum:]_])gen_random_ulid[[:space:]]*[(]', false)
				and not exists (select from unnest(f.proconfig) as c where c like 'search_path=%')
		from pg_catalog.pg_class c left join pg_catalog.pg_trigger g on g.tgrelid = c.oid and g.tgname = $2
			left join pg_catalog.pg_proc f on f.oid = g.tgfoid
		where c.oid = pg_catalog.to_regclass($1)`, t.String(), g.Name).
		Scan(&g.There, &g.Enabled, &g.Function, &g.Unqualified)
	return g, fault.Wrap(err, "look at the trigger of table %s", t)
}

// Lacking returns the functions of migrate that do not exist, by their signatures. retry are those whose
// names depend on the table's: package migrations knows them.
func (t Table) Lacking(ctx context.Context, conn *pgx.Conn, retry ...string) (lacking []string, err error) {
	signatures := []string{"outbox_relay_publication_state(name, regclass)", "outbox_relay_publish(name, regclass, text[])", "outbox_relay_ask(regclass, text)"}
	if !t.Columns.AsIs {
		signatures = append(signatures, "outbox_relay_check_partition_key(regclass)", "outbox_relay_drop_partitions(regclass, interval)")
	}
	for _, signature := range slices.Concat(signatures, retry) {
		var there bool
		own := t.executeGrant(signature).name
		if err := conn.QueryRow(ctx, `select pg_catalog.to_regprocedure($1) is not null`, own).Scan(&there); err != nil {
			return nil, fmt.Errorf("look for function %s: %w", own, err)
		}
		if !there {
			lacking = append(lacking, own)
		}
	}
	return lacking, nil
}
