package migrations

import (
	"regexp"
	"strings"
)

// addedColumn is a column that migrate adds to an outbox that lacks it. Its default spares the application's
// INSERT any change, and Postgres a rewrite of the table.
type addedColumn struct{ usual, definition, comment string }

var addedColumns = []addedColumn{
	{"version", "int default 0 not null", ""},
	{"status", "text default 'pending' not null", ""},
	{"published_at", "timestamptz", ""},
	{"failed_at", "timestamptz", ""},
	{"failed_reasons", "text[]", ""},
	{"failed_attempts", "int default 0 not null", ""},
	{"retried_at", "timestamptz", ""},
	{"retried_attempts", "int default 0 not null", ""},
	{"created_at", "timestamptz default now() not null", ""},
	{"aggregate_id", "text", "what the event is about; consumers order and group by it"},
	{"headers", "jsonb", "an object of strings: further headers of the message, such as traceparent"},
}

// Conditions about the outbox.
const (
	// isBuiltInTable recognizes the table of 001_events.sql, also after it was renamed, by its constraints.
	isBuiltInTable = `(select count(*) = 2 from pg_constraint where conrelid = {outbox} and conname ~ '_(id_primary_key|aggregate_type_check)$')`

	isPartitioned = `(select relkind = 'p' from pg_class where oid = {outbox})`

	statusDefaultsToPending = `exists (select from pg_attribute join pg_attrdef on adrelid = attrelid and adnum = attnum
        where attrelid = {outbox} and attname = 'status' and pg_get_expr(adbin, adrelid) like '''pending''%')`
)

var (
	tableDefinition = regexp.MustCompile(`(?s)create table if not exists events(\n\(.*?\n\)[^;]*;)`)
	constraintName  = regexp.MustCompile(`\bevents_\w+`)
)

// outboxSteps create the built-in outbox, and give any outbox the columns that the relay needs.
func (t Target) outboxSteps() []step {
	steps := []step{t.createOutboxStep()}
	if t.isAdopted() {
		steps = []step{removeBrokenTriggerStep()}
	}
	if t.Partitioned {
		// With it, no insert fails for lack of a partition.
		steps = append(steps, step{
			drift: "the default partition is missing",
			when:  []string{`(select partdefid = 0 from pg_partitioned_table where partrelid = {outbox})`},
			fix:   `create table ` + quoteName(t.Schema, t.derivedName("_default")) + ` partition of {table} default with (fillfactor = 50);`,
		})
	}
	for _, column := range addedColumns {
		steps = append(steps, t.addColumnStep(column))
	}
	return steps
}

func (t Target) createOutboxStep() step {
	file := "001_events"
	if t.Partitioned {
		file = "partitioned/events"
	}
	definition := constraintName.ReplaceAllStringFunc(tableDefinition.FindStringSubmatch(readSQL(file))[1], func(name string) string {
		return quoteName(t.derivedName(strings.TrimPrefix(name, "events")))
	})
	return step{drift: describeMissing("table", t.Table), when: []string{`{outbox} is null`},
		fix: "create table {table}" + definition + "\n" + revokeFromAPIRoles("c.oid = {outbox}")}
}

func (t Target) addColumnStep(column addedColumn) step {
	name := t.columnName(column.usual)
	fix := "alter table {table} add column " + quoteName(name) + " " + column.definition + ";"
	if column.comment != "" {
		fix += "\ncomment on column {table}." + quoteName(name) + " is " + quoteLiteral(column.comment) + ";"
	}
	if column.usual == "status" {
		fix += `
if pg_relation_size({outbox}) > 0 or ` + isPartitioned + ` then
    raise warning 'all existing rows of % are pending now: before the relay starts, set status = ''published'' in those that were published', {outbox};
end if;`
	}
	return step{drift: describeMissing("column", name), when: []string{lacksColumn("{outbox}", name)}, fix: fix}
}

// lockForIndex takes the lock that publishing the table needs later. It is stronger than that of CREATE INDEX, and also lets readers through.
const lockForIndex = "lock table {table} in share row exclusive mode;\n"

// idIndexStep indexes the text of the id, by which the relay finds rows. A unique index tells the planner,
// before there are statistics, that it finds one row; a partitioned table can't have one.
func (t Target) idIndexStep() step {
	id := quoteLiteral(t.columnName("id"))
	return step{
		drift: "the id has no index",
		when: []string{`not exists (select from pg_index join pg_class as c on c.oid = indexrelid join pg_am on pg_am.oid = c.relam
        left join pg_attribute on attrelid = indrelid and attnum = indkey[0]
    where indrelid = {outbox} and amname = 'btree' and indpred is null and indisvalid
        and (attname = ` + id + ` and atttypid in ('text'::regtype, 'varchar'::regtype)
            or pg_get_indexdef(indexrelid, 1, true) = format('(%I::text)', ` + id + `)))`},
		fix: lockForIndex + `execute format('create %s index %s on %s ((%I::text))', case when not ` + isPartitioned + ` then 'unique' end,
    ` + t.freeIndexName("_id_text_index") + `, {outbox}, ` + id + `);
analyze {table};`,
	}
}

// failedIndexStep indexes the failed rows. Neither key nor predicate names status, and half of each page is
// kept free, so that marking a row published stays on its page (HOT). A fillfactor that the user chose stays.
func (t Target) failedIndexStep() step {
	return step{
		drift: "failed_at has no index",
		when: []string{`not exists (select from pg_index join pg_attribute on attrelid = indrelid and attnum = indkey[0]
    where indrelid = {outbox} and attname = 'failed_at' and indisvalid
        and (indpred is null or pg_get_expr(indpred, indrelid) = format('(%I IS NOT NULL)', attname)))`},
		fix: lockForIndex + `if (select relkind = 'r' and concat(reloptions) not like '%fillfactor=%' from pg_class where oid = {outbox}) then
    alter table {table} set (fillfactor = 50);
end if;
execute format('create index %s on %s (failed_at) where failed_at is not null',
    ` + t.freeIndexName("_failed_at_index") + `, {outbox});`,
	}
}

// freeIndexName returns an expression for an index's quoted name. It is null, and Postgres chooses a name,
// if the index of a renamed table or of a failed CREATE INDEX CONCURRENTLY has the usual one.
func (t Target) freeIndexName(suffix string) string {
	name := t.derivedName(suffix)
	return `case when ` + t.relationOID(name) + ` is null then quote_ident(` + quoteLiteral(name) + `) end`
}
