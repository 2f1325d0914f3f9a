package outbox

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/postgres"
)

// Uses says for which optional work a role needs rights, beyond those that every relay has.
type Uses struct {
	Retention bool // removing published rows, and partitions
	Retries   bool // retrying failed rows
}

// MissingGrants returns the rights that the role lacks, as the statements that give them. count is how many
// rights were checked. It needs no right but that to connect.
func (t Table) MissingGrants(ctx context.Context, conn *pgx.Conn, uses Uses) (missing []string, count int, err error) {
	type result struct {
		missing []string
		count   int
	}
	checked := map[grantKey]bool{}
	results, err := postgres.ReadEach(ctx, conn, t.All(), func(ctx context.Context, conn postgres.Queryer, one Table) (r result, err error) {
		r.missing, r.count, err = one.findMissingGrants(ctx, conn, uses, checked)
		return r, err
	})
	for _, r := range results {
		missing = append(missing, r.missing...)
		count += r.count
	}
	return missing, count, err
}

// grantKey identifies a grant that several tables can need.
type grantKey struct{ object, kind, of string }

// findMissingGrants is MissingGrants for one table. It doesn't ask again for the grants that are checked, and adds its own to them.
func (t Table) findMissingGrants(ctx context.Context, conn postgres.Queryer, uses Uses, checked map[grantKey]bool) (missing []string, count int, err error) {
	var user, database string
	var connects bool
	var closed []string
	// The schema is looked up by its oid: by its name, one that does not exist would be an error.
	err = conn.QueryRow(ctx, `select current_user, current_database(), has_database_privilege(current_database(), 'CONNECT'),
		array(select nspname::text from pg_catalog.pg_namespace where nspname in ($1, $2) and not has_schema_privilege(oid, 'USAGE') order by 1)`, t.Schema, t.OwnSchema).
		Scan(&user, &database, &connects, &closed)
	if err != nil {
		return nil, 0, fmt.Errorf("read the role's rights: %w", err)
	}
	to := " TO " + postgres.Quote(user)
	if !connects {
		missing = append(missing, "GRANT CONNECT ON DATABASE "+postgres.Quote(database)+to)
	}
	for _, schema := range closed {
		missing = append(missing, "GRANT USAGE ON SCHEMA "+postgres.Quote(schema)+to)
	}
	if len(closed) > 0 { // nothing in them can be examined
		return missing, 2, nil
	}
	count += 2
	for _, g := range t.grants(uses) {
		count += max(len(g.rights), 1)
		key := grantKey{g.object, g.kind, g.of}
		if checked[key] {
			continue
		}
		checked[key] = true
		lacks, err := g.missing(ctx, conn)
		if err != nil {
			return nil, 0, fmt.Errorf("read the role's rights: %w", err)
		}
		for _, right := range lacks {
			missing = append(missing, "GRANT "+right+" ON "+g.object+to)
		}
	}
	return missing, count, nil
}

// grant is what the role needs on one object: rights on a table, UPDATE of some columns, or EXECUTE of a
// function.
type grant struct {
	object  string   // as GRANT names it
	name    string   // as to_regclass or to_regprocedure takes it
	kind    string   // columns, function or partitions; empty: a table
	rights  []string // on a table, such as SELECT
	columns []string // those of kind columns, to be updated
	of      string   // of kind partitions: the right only matters where this table is partitioned
}

// grants lists what a relay with this configuration needs. deploy/postgres/roles.sql gives the same to the
// roles that it makes.
func (t Table) grants(uses Uses) []grant {
	events := grant{object: t.String(), name: t.String(), rights: []string{"SELECT"}}
	update := grant{object: t.String(), name: t.String(), kind: "columns", columns: t.updatedColumns(uses)}
	if t.Mode == Delete || uses.Retention {
		events.rights = append(events.rights, "DELETE")
	}
	all := []grant{events, update}
	for _, own := range postgres.OwnTablesFor(t.Columns.AsIs) {
		all = append(all, t.ownGrant(own))
	}
	secret := t.own("outbox_relay_secret")
	all = append(all, t.executeGrant("outbox_relay_publication_state(name, regclass)"), grant{object: secret, name: secret, rights: []string{"SELECT"}})
	if uses.Retries {
		all = append(all, t.executeGrant("outbox_relay_ask(regclass, text)"))
	}
	if t.Columns.AsIs {
		return all
	}
	return append(all, t.managedGrants(uses)...)
}

// updatedColumns lists the columns on which the relay needs UPDATE. It needs one to lock the rows that it deletes.
func (t Table) updatedColumns(uses Uses) []string {
	usual := []string{"status", "published_at", "failed_at", "failed_reasons", "failed_attempts"}
	switch m := t.Mapping(); {
	case m.ReadOnly:
		return nil
	case !m.HasMarker():
		return []string{cmp.Or(append([]string{t.Columns.Name("payload")}, t.Columns.PayloadColumns...)...)}
	case uses.Retries:
		usual = append(usual, "retried_at", "retried_attempts")
	}
	var columns []string
	for _, name := range usual {
		if own := t.Columns.Name(name); own != "" {
			columns = append(columns, own)
		}
	}
	return columns
}

// managedGrants are for the objects that only a managed table has.
func (t Table) managedGrants(uses Uses) []grant {
	all := []grant{t.executeGrant("outbox_relay_check_partition_key(regclass)"), t.executeGrant("outbox_relay_emit_deferred(regclass, name)")}
	if uses.Retries {
		all = append(all, t.executeGrant(t.ownName("outbox_retry")+"(text[])"), t.executeGrant(t.ownName("outbox_retry_all")+"()"))
	}
	if uses.Retention {
		drop := t.executeGrant("outbox_relay_drop_partitions(regclass, interval)")
		drop.kind, drop.of = "partitions", t.String()
		all = append(all, drop)
	}
	return all
}

// ownGrant is the relay's privileges on one of its own tables.
func (t Table) ownGrant(own postgres.OwnTable) grant {
	name := t.Kept(own.Name)
	if own.Emit {
		name = t.own(own.Name)
	}
	return grant{object: name, name: name, rights: own.Privileges}
}

// executeGrant is the right to call one of the functions that migrate makes. signature is its name with the
// types of its arguments.
func (t Table) executeGrant(signature string) grant {
	arguments := strings.LastIndex(signature, "(")
	own := t.own(signature[:arguments]) + signature[arguments:]
	return grant{object: "FUNCTION " + own, name: own, kind: "function"}
}

// missing returns the rights that the role lacks on the object. An object that does not exist has none to
// lack: other checks report it.
func (g grant) missing(ctx context.Context, conn postgres.Queryer) (lacks []string, err error) {
	switch g.kind {
	// One right for all missing columns, in the order of the grant. What the table lacks is left out.
	case "columns":
		var columns []string
		err = conn.QueryRow(ctx, `select array(select pg_catalog.quote_ident(attname) from pg_catalog.pg_attribute
			where attrelid = pg_catalog.to_regclass($1) and attname = any ($2) and not attisdropped
				and not has_column_privilege(attrelid, attnum, 'UPDATE')
			order by array_position($2, attname::text))`, g.name, g.columns).Scan(&columns)
		if len(columns) > 0 {
			lacks = []string{"UPDATE (" + strings.Join(columns, ", ") + ")"}
		}
	// to_regprocedure is null for a function that does not exist, and so is the privilege.
	case "function", "partitions":
		var may bool
		err = conn.QueryRow(ctx, `select coalesce(has_function_privilege(pg_catalog.to_regprocedure($1), 'EXECUTE'), true)
			or $2 <> '' and exists (select from pg_catalog.pg_class where oid = pg_catalog.to_regclass($2) and relkind <> 'p')`, g.name, g.of).Scan(&may)
		if !may {
			lacks = []string{"EXECUTE"}
		}
	default:
		err = conn.QueryRow(ctx, `select array(select r from unnest($2::text[]) r
			where not has_table_privilege(pg_catalog.to_regclass($1), r))`, g.name, g.rights).Scan(&lacks)
		if len(lacks) > 1 {
			lacks = []string{strings.Join(lacks, ", ")}
		}
	}
	return lacks, err
}
