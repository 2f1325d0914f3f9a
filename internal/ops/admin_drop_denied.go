package ops

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// dropRole is a role, with what it lacks to delete the relay's rows and to drop its publication.
type dropRole struct {
	name        string
	lacks       []string
	replication bool // it may drop slots
}

// explainDropDenied names all that the role lacks for drop, and a way that needs no new privilege: one role drops the slot, and
// the owner the rest. publication and slot say whether these are to be dropped. If nothing is found, it returns denied.
func (a Admin) explainDropDenied(ctx context.Context, conn *pgx.Conn, denied error, publication, slot bool) error {
	roles, err := a.readDropRoles(ctx, conn, publication)
	if err != nil {
		return denied
	}
	// Managed services grant REPLICATION through roles of their own, so the catalog can't tell. No slot has the empty name.
	_, err = conn.Exec(ctx, `select pg_catalog.pg_drop_replication_slot('')`)
	lacks := roles[0].lacks
	if slot && postgres.IsDenied(err) {
		lacks = append(lacks, "REPLICATION, to drop the slot")
	}
	if len(lacks) == 0 {
		return denied
	}
	f := &fault.Error{What: fmt.Sprintf("nothing was dropped, since role %s lacks %s", postgres.Name(roles[0].name), strings.Join(lacks, "; ")), Cause: denied}
	command := "run `outbox-relay drop " + quote.Operand(a.Table.Slot) + "` as "
	f.Remedy = command + "a superuser"
	for _, role := range roles {
		if len(role.lacks) > 0 {
			continue
		}
		f.Remedy = command + "role " + postgres.Name(role.name)
		if slot && !role.replication {
			sql := "SELECT pg_drop_replication_slot(" + quote.Literal(a.Table.Slot) + ")"
			f.Remedy = "as a role with REPLICATION, such as the relay's, run " + sql + "; then " + f.Remedy
		}
		break
	}
	return f
}

// readDropRoles returns the current role, and then the owners of the slot's tables and of the publication, if that is to be dropped.
func (a Admin) readDropRoles(ctx context.Context, conn *pgx.Conn, publication bool) ([]dropRole, error) {
	var tables []string
	for _, own := range postgres.OwnTables {
		if own.Scope == postgres.SlotScope {
			tables = append(tables, a.Table.Kept(own.Name))
		}
	}
	rows, _ := conn.Query(ctx, `with tables as (select oid, relowner from pg_catalog.pg_class where oid in (select pg_catalog.to_regclass(unnest($1::text[])))),
			publication as (select pubname, pubowner from pg_catalog.pg_publication where pubname = $2 and $3)
		select rolname::text, array_remove(array[
				(select format('ownership of publication %I', pubname) from publication where not pg_has_role(r.oid, pubowner, 'USAGE')),
				(select 'DELETE on ' || string_agg(t.oid::regclass::text, ', ' order by t.oid) from tables t where not has_table_privilege(r.oid, t.oid, 'DELETE'))], null),
			rolreplication or rolsuper
		from pg_catalog.pg_roles r where rolname = current_user or r.oid in (select relowner from tables union select pubowner from publication)
		order by rolname <> current_user, rolsuper, rolname`, tables, a.Table.Publication, publication)
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (role dropRole, err error) {
		err = row.Scan(&role.name, &role.lacks, &role.replication)
		return role, err
	})
}
