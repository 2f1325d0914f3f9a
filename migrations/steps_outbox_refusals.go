package migrations

import (
	"slices"
	"strings"
)

var notATableRefusal = step{
	drift: "the name is not a table's",
	refusal: `select format('%s is not a table', {outbox}), 'name a table in OUTBOX_TABLE'
    from pg_class where oid = {outbox} and relkind not in ('r', 'p')`,
}

// runInit is the remedy for an application's table, as part of an SQL literal.
const runInit = "run `outbox-relay init` to use it as it is"

// outboxRefusals refuse a table that migrate can't turn into a working outbox without harm.
func (t Target) outboxRefusals() []step {
	published := t.publishedColumns()
	refusals := []step{notATableRefusal, t.switchRefusal(), {
		// Its former schema still has its functions, and the checkpoint and the secret that belong to the slot.
		drift: "the outbox was moved to this schema",
		when: []string{`to_regprocedure({'retry'} || '(text[])') is null`, `exists (select ` + slots + `)
    and exists (select from pg_publication as p join pg_publication_rel on prpubid = p.oid where pubname = {publication_name} and prrelid = {outbox})`},
		refusal: `select format('table %s was moved here from schema %s, without the relay''s tables', {outbox}, pronamespace::regnamespace),
        'move it back, or move them, too: ' || string_agg(format('ALTER TABLE %s SET SCHEMA %s', c.oid::regclass, {'schema'}), '; ')
    from pg_proc join pg_class as c on relnamespace = pronamespace and relname = any (` + textArray(ownTableNames()...) + `::name[])
    where proname = ` + quoteLiteral(RetryFunction(t.Table)) + `
        and not exists (select from pg_class where relnamespace = pronamespace and relname = ` + quoteLiteral(t.Table) + `)
    group by pronamespace`,
	}, {
		// Adding the column again would silently leave its values out of the messages.
		drift: "a published column was renamed",
		when:  []string{lacksColumn("{outbox}", published...)},
		refusal: `select format('table %s has no column %s, and its publication lists column %I', {outbox}, ` + missingColumns("{outbox}", published...) + `, attname),
        'if the column was renamed, restore its name; otherwise add it to the table'
    from pg_publication as p join pg_publication_rel on prpubid = p.oid join pg_attribute on attrelid = prrelid and attnum = any (prattrs::int2[])
    where pubname = {publication_name} and prrelid = {outbox} and attname <> all (` + textArray(published...) + `)`,
	}}
	if t.Partitioned {
		refusals = append(refusals, step{
			drift: "the table is not partitioned",
			refusal: `select format('table %s already exists and is not partitioned', {outbox}), 'name another (OUTBOX_TABLE), or leave out --partitioned'
    where not ` + isPartitioned,
		})
	}
	if t.isAdopted() {
		return append(refusals, t.adoptionRefusals()...)
	}
	return append(refusals, t.builtInRefusals()...)
}

// adoptionRefusals are for a table that the application creates.
func (t Target) adoptionRefusals() []step {
	var variables, names []string
	for _, usual := range messageColumns {
		if t.Names[usual] != "" || slices.Contains(essentialColumns, usual) {
			variables = append(variables, "OUTBOX_COLUMN_"+strings.ToUpper(usual))
			names = append(names, t.columnName(usual))
		}
	}
	return []step{{
		drift: "the application has not created the table",
		refusal: `select format('table %s does not exist', {'table'}),
        'OUTBOX_COLUMN_ variables are set, so the application creates it: create it first, or unset them' where {outbox} is null`,
	}, {
		drift: "a configured column is missing",
		refusal: `select format('table %s has no column %s', {outbox}, string_agg(format('%I (%s)', name, variable), ', ' order by variable)),
        'name the columns that the table has, and unset the other variables; or ` + runInit + `' || ` + brokenTriggerHint() + `
    from unnest(` + textArray(variables...) + `, ` + textArray(names...) + `) as needed (variable, name)
    where not exists (select from pg_attribute where attrelid = {outbox} and attname = name and attnum > 0) having count(*) > 0`,
	}, {
		drift: "the column status is the application's",
		when:  []string{`not (` + lacksColumn("{outbox}", "status") + ` or ` + statusDefaultsToPending + ` or ` + isBuiltInTable + ` or ` + hasWorkingTrigger() + `)`},
		refusal: `select format('table %s has a column status of its own, whose default is not pending', {outbox}),
        'the relay writes pending, published or failed there: give the application''s column another name, or ` + runInit + `' || ` + brokenTriggerHint(),
	}}
}

// builtInRefusals are for a table that gets the trigger, which must never fail the application's inserts.
func (t Target) builtInRefusals() []step {
	const keepOwnIDs = `'if it is your application''s own outbox, ` + runInit + `, or set OUTBOX_COLUMN_ID=id, so that it gets no trigger; otherwise name another table (OUTBOX_TABLE)'`
	return []step{{
		drift: "the outbox was renamed",
		refusal: `select format('table %s does not exist, but its primary key belongs to table %s', {'table'}, indrelid::regclass),
        'if the outbox was renamed, set OUTBOX_TABLE to its new name; to create a new outbox, first rename the indexes of the old one'
    from pg_index where {outbox} is null and indexrelid = ` + t.relationOID(t.derivedName("_id_primary_key")),
	}, {
		drift: "the built-in table has lost values",
		refusal: `select format('table %s has no column %s', {outbox}, missing), 'migrate does not invent its values: add the column, or restore its name'
    from ` + missingColumns("{outbox}", slices.Concat(essentialColumns, []string{"status", "created_at"})...) + ` as found (missing) where missing is not null and ` + isBuiltInTable,
	}, {
		drift: "the table has other names for its columns",
		refusal: `select 'the table already exists and has no column ' || missing,
        'if it is your application''s own outbox, such as Debezium''s, ` + runInit + `, or name its columns with OUTBOX_COLUMN_ID, OUTBOX_COLUMN_AGGREGATE_TYPE and so on; '
        'otherwise name another table (OUTBOX_TABLE)'
    from ` + missingColumns("{outbox}", essentialColumns...) + ` as found (missing) where missing is not null`,
	}, {
		drift: "the trigger's values don't fit the table",
		when:  []string{`not ` + t.hasTrigger() + ` and not ` + wasAdopted},
		refusal: `select format('the table already exists and its %I is of type %s, which the trigger cannot fill', attname, format_type(atttypid, atttypmod)), ` + keepOwnIDs + `
    from pg_attribute join pg_type on pg_type.oid = atttypid
    where attrelid = {outbox} and case
        when attname in ('id', 'status') then atttypid not in ('text'::regtype, 'varchar'::regtype) or atttypmod - 4 between 0 and case attname when 'id' then 31 else 8 end
        when attname in ('version', 'failed_attempts', 'retried_attempts') then typcategory <> 'N'
        when attname = 'created_at' then typcategory <> 'D' end
    union all
    select format('the table already exists and its %I is NOT NULL, but the trigger sets it to null', attname), ` + keepOwnIDs + `
    from pg_attribute where attrelid = {outbox} and attnotnull and attname in ('published_at', 'failed_at', 'failed_reasons', 'retried_at')
    union all
    select format('the table already exists and its constraint %I does not list the status pending, which the trigger sets', conname), ` + keepOwnIDs + `
    from pg_constraint join pg_attribute on attrelid = conrelid and conkey = array[attnum] and attname = 'status', pg_get_expr(conbin, conrelid) as condition
    where conrelid = {outbox} and condition like '% = %' and condition not like '%''pending''%'`,
	}, {
		drift: "the table lacks columns that the trigger sets",
		refusal: `select format('the table already exists and has no column %s, which the trigger sets', missing), ` + keepOwnIDs + ` || ` + brokenTriggerHint() + `
    from ` + missingColumns("{outbox}", triggerColumns...) + ` as found (missing) where missing is not null and not ` + isBuiltInTable,
	}}
}
