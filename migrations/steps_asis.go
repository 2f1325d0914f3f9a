package migrations

import "slices"

// The publication of tables that are used as they are has a comment that names the schema of the relay's objects.
// So a change of layout or schema is found while the installation exists, and allowed once it is dropped.
const (
	asIsComment        = `'outbox-relay uses these tables as they are, with OUTBOX_SCHEMA='`
	publicationComment = `(select obj_description(oid, 'pg_publication') from pg_publication where pubname = {publication_name})`
	installedSchema    = `(select substr(comment, length(` + asIsComment + `) + 1) from ` + publicationComment + ` as found (comment) where starts_with(comment, ` + asIsComment + `))`

	switchRemedy = `'restore the variables, or give another relay its own OUTBOX_PUBLICATION and OUTBOX_SLOT; to switch, see docs/migrating.md#changing-the-layout-or-the-schema'`
)

// asIsSteps is the definition for a table that is used as it is. No step changes the table or its schema.
func (t Target) asIsSteps() []step {
	return slices.Concat(t.asIsRefusals(), []step{t.createSchemaStep()}, t.ownTableSteps(), t.secretSteps(), []step{t.apiRolesStep()}, t.functionSteps())
}

func (t Target) asIsRefusals() []step {
	return []step{notATableRefusal, t.switchRefusal(), {
		drift: "the application has not created the table",
		refusal: `select format('table %s does not exist', {'table'}), 'with OUTBOX_TABLE_LAYOUT=as-is the application creates it: create it first, or correct OUTBOX_TABLE'
    where {outbox} is null`,
	}, {
		drift: "a configured column is missing",
		refusal: `select format('table %s has no column %s', {outbox}, missing), 'correct the variable that names it'
    from ` + missingColumns("{outbox}", t.Columns...) + ` as found (missing) where missing is not null`,
	}, {
		drift: "the publication is that of a managed table",
		refusal: `select format('publication %I lists columns of %s, as it does with OUTBOX_TABLE_LAYOUT=managed', pubname, prrelid::regclass), ` + switchRemedy + `
    from pg_publication as p join pg_publication_rel on prpubid = p.oid where pubname = {publication_name} and prattrs is not null`,
	}}
}

// switchRefusal applies to both layouts. It lets a schema pass that was renamed or dropped.
func (t Target) switchRefusal() step {
	return step{
		drift: "the relay is installed with another layout or schema",
		refusal: `select format('publication %I belongs to a relay with OUTBOX_TABLE_LAYOUT=as-is and OUTBOX_SCHEMA=%I', {publication_name}, nspname), ` + switchRemedy + `
    from pg_namespace where nspname = ` + installedSchema + ` and nspname <> ` + quoteLiteral(t.OwnSchema),
	}
}

// schemaOwnerRefusal is for a schema of the relay's own, which anybody with CREATE on the database can create first.
func schemaOwnerRefusal(migrator string) step {
	return step{
		drift: "an untrusted role owns the relay's schema",
		refusal: `select format('role %s owns schema %I, and could use it to run code with the privileges of others', nspowner::regrole, nspname),
        'migrate as that role, give the schema to the table''s owner, or name another in OUTBOX_SCHEMA'
    from pg_namespace as home, pg_roles as migrator, pg_class as c
    where home.oid = to_regnamespace({'schema'}) and migrator.oid = ` + migrator + ` and c.oid = {outbox} and c.relnamespace <> home.oid
        and not pg_has_role(nspowner, migrator.oid, 'member') and not pg_has_role(nspowner, c.relowner, 'member') and nspowner <> 'pg_database_owner'::regrole
        and (migrator.rolsuper or not pg_has_role(migrator.oid, nspowner, ` + actsAs + `))`,
	}
}

// publishAsIs returns PL/pgSQL that publishes the table without a column list, which would keep the application from
// altering those columns.
func (t Target) publishAsIs() string {
	return `perform {schema}.outbox_relay_publish({publication_name}, {outbox}, null::text[]);
if ` + installedSchema + ` is distinct from ` + quoteLiteral(t.OwnSchema) + ` then
    execute format('comment on publication %I is %L', {publication_name}, ` + asIsComment + ` || ` + quoteLiteral(t.OwnSchema) + `);
end if;`
}
