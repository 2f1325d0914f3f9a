package migrations

// This file has the triggers with which the built-in table refuses a write that would publish a wrong event.

import (
	"slices"
	"strings"

	"outbox-relay/internal/postgres"
)

// Postgres fires triggers in the order of their names, so the first of these sees a row before on_events_create overwrites it.
const (
	insertGuard = "check_outbox_insert"
	updateGuard = "check_outbox_update"
)

// findGuard returns a FROM clause with the outbox's trigger of that name.
func findGuard(name string) string {
	return `pg_trigger where tgrelid = {outbox} and tgname = '` + name + `'`
}

// guardSteps create the two triggers. They leave a disabled one alone. The functions must exist.
func (t Target) guardSteps() []step {
	if t.isAdopted() {
		return nil
	}
	steps := []step{{
		drift: describeMissing("trigger", insertGuard),
		when:  []string{t.hasTrigger(), `not exists (select from ` + findGuard(insertGuard) + `)`},
		fix: `create trigger ` + insertGuard + ` before insert on {table} for each row when (new.id is not null)
    execute function {schema}.outbox_relay_refuse_copy();`,
	}}
	if !t.AllowsUpdates {
		steps = append(steps, t.updateGuardStep())
	}
	return steps
}

// updateGuardStep creates the trigger for updates. Its WHEN clause uses only status, so ALTER TABLE still works on the other columns.
//
// migrate may lack the relay's variables. So it creates no trigger if the table's last relay has followed or kept rows.
func (t Target) updateGuardStep() step {
	// An ORM changes these three without meaning to change the message. For example, it rounds the time.
	columns := slices.DeleteFunc(t.publishedColumns(), func(name string) bool { return name == "status" || name == "version" || name == "created_at" })
	var arguments []string
	for _, name := range columns {
		arguments = append(arguments, quoteLiteral(name))
	}
	storedArguments := `(select string_agg(convert_to(name, getdatabaseencoding()) || decode('00', 'hex'), '' order by place)
        from unnest(` + textArray(columns...) + `) with ordinality as argument (name, place))`
	checkpoints := `to_regclass({'checkpoints'})`
	return step{
		drift: "trigger " + updateGuard + " is missing or out of date",
		when: []string{
			t.hasTrigger(),
			`not exists (select from ` + findGuard(updateGuard) + ` and (tgenabled = 'D' or tgargs = ` + storedArguments + `))`,
			`has_table_privilege(` + checkpoints + `, 'select') and not ` + lacksColumn(checkpoints, "follows", "facts"),
			`not exists (select from {checkpoints}, jsonb_array_elements(facts -> 'tables') as known
    where known ->> 'name' = ` + quoteLiteral(postgres.Quote(t.Schema, t.Table)) + ` and (follows -> 'rows' = 'true' or known -> 'keeps' = 'true'))`,
		},
		fix: `create or replace trigger ` + updateGuard + ` after update on {table} for each row when (old.status = 'pending' and new.status = 'pending')
    execute function {schema}.outbox_relay_refuse_update(` + strings.Join(arguments, ", ") + `);`,
	}
}

// dropGuardSteps drop the trigger for updates if the relay's settings allow them.
func (t Target) dropGuardSteps() []step {
	if !t.AllowsUpdates {
		return nil
	}
	return []step{{
		drift: "trigger " + updateGuard + " refuses updates that these settings allow",
		when:  []string{`exists (select from ` + findGuard(updateGuard) + `)`},
		fix:   `drop trigger ` + updateGuard + ` on {table};`,
	}}
}
