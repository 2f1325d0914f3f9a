package migrations

import (
	"regexp"
	"slices"
	"strings"

	"outbox-relay/internal/postgres"
)

// tableElement matches a line of CREATE TABLE: the whole definition, the word constraint if it is one, and
// the name.
var tableElement = regexp.MustCompile(`(?m)^    ((constraint )?(\w+) .*?),?$`)

func describeMissing(kind, name string) string {
	return kind + " " + postgres.Name(name) + " is missing"
}

// ownTableSteps create the relay's own tables, and complete those that exist.
func (t Target) ownTableSteps() []step {
	steps := []step{{
		drift: "the checkpoints don't allow a backfill",
		when: []string{`exists (select from pg_constraint where conrelid = to_regclass({'checkpoints'})
    and conname = 'outbox_relay_checkpoints_phase_check' and pg_get_constraintdef(oid) not like '%backfilling%')`},
		fix: `alter table {checkpoints} drop constraint outbox_relay_checkpoints_phase_check;`,
	}}
	for _, table := range postgres.OwnTablesFor(t.isAsIs()) {
		steps = append(steps, t.renamedTableRefusal(table.Name))
		steps = append(steps, tableSteps(table, t.relationOID(table.Name))...)
	}
	// The default comes after the column, so that existing checkpoints get no invented time.
	steps = append(steps, step{
		drift: "outbox_relay_checkpoints.started_at has no default",
		when:  []string{`exists (select from pg_attribute where attrelid = ` + t.relationOID("outbox_relay_checkpoints") + ` and attname = 'started_at' and not atthasdef)`},
		fix:   `alter table {checkpoints} alter column started_at set default now();`,
	})
	steps = append(steps, checkpointStorageStep)
	// Another tool's publication of all tables needs an identity for each row, and the history has no key.
	return append(steps, step{
		drift: "outbox_relay_history has no replica identity",
		when:  []string{`(select relreplident <> 'f' from pg_class where oid = ` + t.relationOID("outbox_relay_history") + `)`},
		fix:   `alter table {schema}.outbox_relay_history replica identity full;`,
	})
}

// checkpointStorageStep lets Postgres store the large values of a checkpoint outside its row, except its key and those that
// change often. provenance.Record.StoreOutOfLine says why.
var checkpointStorageStep = step{
	drift: "each update of a checkpoint copies its facts",
	when:  []string{`(select concat(reloptions) not like '%toast_tuple_target=%' from pg_class where oid = to_regclass({'checkpoints'}))`},
	fix: `alter table {checkpoints} set (toast_tuple_target = 128),
    alter slot set storage main, alter message_id set storage main, alter marked_ahead set storage main;`,
}

// renamedTableRefusal recognizes one of the relay's tables under another name, by its primary key.
func (t Target) renamedTableRefusal(name string) step {
	return step{
		drift: name + " was renamed",
		when:  []string{t.relationOID(name) + " is null"},
		refusal: `select format('table ` + name + ` was renamed to %s', indrelid::regclass), format('restore its name: ALTER TABLE %s RENAME TO ` + name + `', indrelid::regclass)
    from pg_index where indexrelid = ` + t.relationOID(name+"_primary_key"),
	}
}

// ownTableNames lists the tables that all outboxes of a schema share.
func ownTableNames() []string {
	names := []string{"outbox_relay_secret"}
	for _, table := range postgres.OwnTables {
		names = append(names, table.Name)
	}
	return names
}

// tableSteps returns the steps of one table; oid is an expression for it.
func tableSteps(o postgres.OwnTable, oid string) []step {
	definition := readSQL("tables/" + o.Name)
	table := "{schema}." + o.Name
	var columns, required, additions []string
	var constraints []step
	for _, element := range tableElement.FindAllStringSubmatch(definition, -1) {
		whole := element[1]
		isConstraint := element[2] != ""
		name := element[3]
		if isConstraint {
			constraints = append(constraints, constraintStep(oid, table, name, whole))
			continue
		}
		columns = append(columns, name)
		additions = append(additions, "\n    add column if not exists "+whole)
		if !slices.Contains(o.AddedColumns, name) {
			required = append(required, name)
		}
	}
	return append([]step{{
		drift: describeMissing("table", o.Name),
		when:  []string{oid + " is null"},
		fix:   definition + initialGrants(o, oid),
	}, {
		drift: o.Name + " has lost recorded values",
		when:  []string{lacksColumn(oid, required...)},
		refusal: `select format('table %s has rows, but no column %s', ` + oid + `, ` + missingColumns(oid, required...) + `),
        'migrate does not invent values that a relay has recorded: restore the column, or its name' from ` + table + ` limit 1`,
	}, {
		drift: o.Name + " lacks columns",
		when:  []string{lacksColumn(oid, columns...)},
		fix:   "alter table " + table + strings.Join(additions, ",") + ";",
	}}, constraints...)
}

// initialGrants returns PL/pgSQL that sets the privileges of the new table.
func initialGrants(o postgres.OwnTable, oid string) string {
	if o.Emit {
		return revokeFromOthers(oid, `select relacl, relowner from pg_class where oid = `+oid) + grantTo(verifyingRoles, "select", oid)
	}
	return grantTo(relayRoles, "select, insert, update, delete", oid)
}

// constraintStep adds a constraint that is missing. A primary key counts under any name.
func constraintStep(oid, table, name, definition string) step {
	matches := "conname = '" + name + "'"
	if strings.Contains(definition, "primary key") {
		matches = "contype = 'p'"
	}
	return step{
		drift: describeMissing("constraint", name),
		when:  []string{oid + " is not null and not exists (select from pg_constraint where conrelid = " + oid + " and " + matches + ")"},
		fix:   "alter table " + table + " add " + definition + ";",
	}
}
