package migrations

// Default privileges can give every new table to the roles of an HTTP API, such as Supabase's anon. This file takes those grants back.

import "outbox-relay/internal/postgres"

// revokeFromAPIRoles returns PL/pgSQL that takes from the API roles their privileges on the relations c that meet a condition.
func revokeFromAPIRoles(condition string) string {
	return `declare granted pg_catalog.record; begin
    for granted in select distinct c.oid::regclass as relation, grantee::regrole as role from pg_class as c, aclexplode(relacl) as acl
        where (` + condition + `) and ` + postgres.IsAPIRole("acl.grantee", "c") + `
    loop
        execute format('revoke all on %s from %s cascade', granted.relation, granted.role);
        raise warning 'revoked the default privileges of role % on what migrate has created: no login role inherits it, as with the roles of an HTTP API; '
            'if the application or the relay uses that role, name it with --grant-writer or --grant-relay; for a reader, grant SELECT again', granted.role;
    end loop;
end;
`
}

// isCreatedNow returns the condition that this transaction has created a relation. Nothing changes the entry of a system column.
func isCreatedNow(relation string) string {
	return `exists (select from pg_attribute where attrelid = ` + relation + ` and attname = 'tableoid' and age(xmin) <= 0)`
}

// apiRolesStep applies to new relations, and once to those of 1.2.0 or older. So a grant that an operator makes again stays. The
// relay's role is known by its grant on columns.
//
// An existing outbox keeps the grants of a role that may insert, since the application may use that role. doctor reports it.
func (t Target) apiRolesStep() step {
	relations := isOwnTable()
	if !t.isAsIs() {
		relations += `
            or c.oid in (select objid from pg_depend where classid = 'pg_class'::regclass and refobjid = to_regclass({'versions'}) and deptype = 'i')`
	}
	isUpgrade := isCreatedNow(`to_regclass({'holds'})`)
	if !t.isAdopted() {
		isUpgrade += ` or ` + t.hasTrigger() + ` and not exists (select from ` + findGuard(insertGuard) + `)`
		relations += `
            or ` + isBuiltInTable + ` and c.oid in ` + postgres.TableTree("{outbox}") + `
                and not has_any_column_privilege(grantee, {outbox}, 'INSERT')`
	}
	relations = `(` + relations + `) and (` + isCreatedNow("c.oid") + ` or ` + isUpgrade + `)`
	return step{
		drift: "default privileges give objects to a role that no login role inherits",
		when: []string{`pg_current_xact_id_if_assigned() is not null`,
			`exists (select from pg_class as c, aclexplode(relacl) as acl where (` + exceptRelay(relations) + `) and ` + postgres.IsAPIRole("acl.grantee", "c") + `)`},
		fix: revokeFromAPIRoles(exceptRelay(relations)),
	}
}

// exceptRelay adds to a condition that the grantee is not the relay's role.
func exceptRelay(condition string) string {
	return `(` + condition + `) and not exists (select from pg_class as outbox
            where outbox.oid = {outbox} and ` + postgres.HasColumnGrant("acl.grantee", "'UPDATE'", "outbox") + `)`
}
