package migrations

import "outbox-relay/internal/postgres"

// currentRole is the OID of the role that runs the statement.
const currentRole = `(select oid from pg_roles where rolname = current_user)`

// actsAs is the privilege of a role that can act as another. From Postgres 16 on, membership doesn't show that: a role with CREATEROLE is a
// member of each role that it creates, only to administer it.
const actsAs = `case when current_setting('server_version_num')::int < 160000 then 'member' else 'usage, set' end`

// ownerRefusals refuse objects with which an untrusted role could have its code run by the migrating role or by
// the relay. They read only the catalog, and run before anything else is touched.
//
// A role is trusted if it can act as the migrating role or as the schema's owner, if the migrating role can
// act as it, or if it installed the outbox: it owns the publication and can act as the table's owner.
func (t Target) ownerRefusals(migrator string) []step {
	schema := t.missingSchemaRefusal()
	if t.isAsIs() {
		schema = schemaOwnerRefusal(migrator)
	}
	return t.expandSteps([]step{schema, {
		// A namesake of a built-in function is a danger to the trigger, which runs under the inserting
		// session's search_path.
		drift: "an untrusted role owns an object that the outbox could use",
		refusal: `select format('role %s owns %s, and could use it to run code with the privileges of others', owner::regrole, object),
        format('if that role installed the outbox, migrate as that role; otherwise drop or rename the object, or review it and run ALTER %s OWNER TO %I, '
            'and revoke CREATE on schema %I from roles that you don''t trust', object, migrator.rolname, nspname)
            || case when migrator.rolsuper then '' else format('; to trust that role, run GRANT %s TO %I', owner::regrole, migrator.rolname) end
    from pg_namespace as home, pg_roles as migrator, lateral (
        select 'ROUTINE ' || f.oid::regprocedure as object, proowner as owner from pg_proc as f
        where pronamespace = home.oid and (proname = any (` + textArray(t.functionNames()...) + `)
            or proname = '` + ulidName + `' and ` + t.needsULID() + `
            or exists (select from pg_proc where proname = f.proname and pronamespace = 'pg_catalog'::regnamespace offset 0))
        union all
        select 'OPERATOR ' || oid::regoperator, oprowner from pg_operator where oprnamespace = home.oid
        union all
        select 'TABLE ' || oid::regclass, relowner from pg_class
        where ` + isOwnTable() + `) as found
    where home.oid = to_regnamespace({'schema'}) and migrator.oid = ` + migrator + `
        and not pg_has_role(owner, migrator.oid, 'member') and not pg_has_role(owner, nspowner, 'member')
        and (migrator.rolsuper or not pg_has_role(migrator.oid, owner, ` + actsAs + `))
        and not exists (select from pg_publication, pg_class as c
            where pubname = {publication_name} and pubowner = owner and c.oid = {outbox} and pg_has_role(owner, c.relowner, 'member'))
    order by object`,
	}})
}

// isOwnTable returns the condition that a row of pg_class is one of the relay's tables.
func isOwnTable() string {
	return `(relnamespace = to_regnamespace({'schema'}) and relname = any (` + textArray(ownTableNames()...) + `::name[])
            or oid = to_regclass({'versions'}) and ` + hasVersionTable + `)`
}

// functionNames lists the outbox's functions, except gen_random_ulid, which an application can have, too.
func (t Target) functionNames() []string {
	names := []string{postgres.TriggerName(t.Table)}
	for _, f := range t.functions() {
		names = append(names, f.name)
	}
	return names
}

// handOverStep applies if an administrator migrates an outbox that its owner has installed. It gives that owner
// the objects that this transaction has written, so that it can still use them, and migrate again.
func (t Target) handOverStep() step {
	statements := `with objects (object, owner, written) as (
            select 'table ' || oid::regclass, relowner, xmin from pg_class where ` + isOwnTable() + `
            union all
            select 'function ' || oid::regprocedure, proowner, xmin from pg_proc where pronamespace = to_regnamespace({'schema'})
                and (proname = any (` + textArray(t.functionNames()...) + `::name[]) or oid = ` + ulidOID + ` and age(xmin) <= 0))
        select format('alter %s owner to %s', object, relowner::regrole) from objects, pg_class as outbox
        where outbox.oid = {outbox} and owner = ` + currentRole + ` and owner <> relowner and age(written) <= 0
            and relowner in (select owner from objects) and has_schema_privilege(relowner, to_regnamespace({'schema'}), 'create')`
	return step{
		drift: "new objects don't belong to the outbox's owner",
		when:  []string{`pg_current_xact_id_if_assigned() is not null`, `exists (` + statements + `)`},
		fix:   executeEach(statements),
	}
}

// revokeFromOthers returns PL/pgSQL that leaves a new object to its owner alone: default privileges may have
// given it away. object is an expression for its kind and name, and acl is a query for its ACL and owner.
func revokeFromOthers(object, acl string) string {
	return executeEach(`select distinct format('revoke all on %s from %s', ` + object + `, case grantee when 0 then 'public' else grantee::regrole::text end)
        from (` + acl + `) as object (acl, owner), aclexplode(acl) where grantee <> owner`)
}

// grantTo returns PL/pgSQL that grants privileges on an object to the roles that a query returns.
func grantTo(roles, privileges, object string) string {
	return executeEach(`select distinct format('grant ` + privileges + ` on %s to %s', ` + object + `, grantee::regrole) from (` + roles + `) as roles (grantee)`)
}

// rolesThatMay returns a query for the roles, besides the owner, that were granted a privilege on a table or on
// its columns that match a LIKE pattern.
func rolesThatMay(privilege, table, columns string) string {
	return `select grantee from pg_class as c join pg_attribute on attrelid = c.oid and attname like '` + columns + `',
            lateral (select * from aclexplode(relacl) union all select * from aclexplode(attacl)) as granted
        where c.oid = ` + table + ` and privilege_type = '` + privilege + `' and grantee not in (0, relowner)`
}

// notByDefault leaves out a role that default privileges give every new table to, unless it can replicate.
const notByDefault = `
            and (grantee not in (select (aclexplode(defaclacl)).grantee from pg_default_acl where defaclobjtype = 'r')
                or (select rolreplication from pg_roles where oid = grantee))`

// A new object is granted to the roles whose other privileges show that they need it.
var (
	relayRoles    = rolesThatMay("UPDATE", "to_regclass({'checkpoints'})", "epoch") + notByDefault
	retryingRoles = rolesThatMay("UPDATE", "{outbox}", "retried_attempts") + notByDefault
	writerRoles   = rolesThatMay("INSERT", "{outbox}", "%")
	// verifyingRoles include the relay of an additional table, whose checkpoints are in another schema.
	verifyingRoles = relayRoles + " union " + rolesThatMay("SELECT", "to_regclass({'secret'})", "secret")
)
