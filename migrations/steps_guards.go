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
	deleteGuard = "check_outbox_delete"
)

const correctionFunction = "outbox_relay_refuse_correction"

// correctionFunction names the function of deleteGuard. Each outbox has its own, since it must belong to the table's owner.
func (t Target) correctionFunction() string {
	return postgres.FunctionName(correctionFunction, t.Table)
}

// oldRowWriter is old.xmin as an xid8.
const oldRowWriter = `(pg_current_xact_id()::text::bigint + age(pg_current_xact_id()::xid) - age(old.xmin))::text::xid8`

// isOwnRow is the condition that this transaction, or one of its savepoints, has written the visible row old. Any other writer
// of a visible row has committed. The second case protects pg_xact_status, which fails if the xmin of a frozen row seems to be in the future.
//
// created_at can't decide this: an ORM may round it, and an insert into a partitioned table may set it.
const isOwnRow = `case when age(old.xmin) > 0 then false
        when ` + oldRowWriter + ` >= pg_snapshot_xmax(pg_current_snapshot()) then true
        else pg_xact_status(` + oldRowWriter + `) = 'in progress' end`

// findGuard returns a FROM clause with the outbox's trigger of that name.
func findGuard(name string) string {
	return `pg_trigger where tgrelid = {outbox} and tgname = '` + name + `'`
}

// guardSteps create the triggers. They leave a disabled one alone. The functions must exist.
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
		steps = append(steps, t.updateGuardStep(), t.deleteGuardStep(), t.correctionOwnerStep())
	}
	return steps
}

// updateGuardStep creates the trigger for updates. Its WHEN clause uses only status, so ALTER TABLE still works on the other columns.
func (t Target) updateGuardStep() step {
	// An ORM changes these three without meaning to change the message. For example, it rounds the time.
	columns := slices.DeleteFunc(t.publishedColumns(), func(name string) bool { return name == "status" || name == "version" || name == "created_at" })
	var arguments []string
	for _, name := range columns {
		arguments = append(arguments, quoteLiteral(name))
	}
	storedArguments := `(select string_agg(convert_to(name, getdatabaseencoding()) || decode('00', 'hex'), '' order by place)
        from unnest(` + textArray(columns...) + `) with ordinality as argument (name, place))`
	return step{
		drift: "trigger " + updateGuard + " is missing or out of date",
		when:  t.needsGuard(updateGuard, `tgargs = `+storedArguments),
		fix: `create or replace trigger ` + updateGuard + ` after update on {table} for each row when (old.status = 'pending' and new.status = 'pending')
    execute function {schema}.outbox_relay_refuse_update(` + strings.Join(arguments, ", ") + `);`,
	}
}

// deleteGuardStep creates the trigger for corrections by DELETE and INSERT. Postgres evaluates its WHEN clause at once, so a
// delete of older rows queues nothing, and the same transaction can still alter or truncate the table.
func (t Target) deleteGuardStep() step {
	return step{
		drift: "trigger " + deleteGuard + " is missing or out of date",
		when:  t.needsGuard(deleteGuard, `tgfoid = `+t.functionOID(t.correctionFunction(), "")),
		fix: `if exists (select from ` + findGuard(deleteGuard) + `) then
    drop trigger ` + deleteGuard + ` on {table};
end if;
create constraint trigger ` + deleteGuard + ` after delete or update of id on {table} deferrable initially deferred
    for each row when (old.status = 'pending' and {is_own_row})
    execute function {refuse_correction}();`,
	}
}

// needsGuard returns the conditions under which a trigger for pending rows is created. isCurrent is a condition on its row of pg_trigger.
//
// migrate may lack the relay's variables. So it creates no such trigger if the table's last relay has followed or kept rows.
func (t Target) needsGuard(name, isCurrent string) []string {
	checkpoints := `to_regclass({'checkpoints'})`
	return []string{
		t.hasTrigger(),
		`not exists (select from ` + findGuard(name) + ` and (tgenabled = 'D' or ` + isCurrent + `))`,
		`has_table_privilege(` + checkpoints + `, 'select') and not ` + lacksColumn(checkpoints, "follows", "facts"),
		`not exists (select from {checkpoints}, jsonb_array_elements(facts -> 'tables') as known
    where known ->> 'name' = ` + quoteLiteral(postgres.Quote(t.Schema, t.Table)) + ` and (follows -> 'rows' = 'true' or known -> 'keeps' = 'true'))`,
	}
}

// correctionOwnerStep gives the function of deleteGuard to the table's owner. Otherwise it checks nothing.
func (t Target) correctionOwnerStep() step {
	statement := `select format('alter function %s owner to %s', tgfoid::regprocedure, relowner::regrole)
    from pg_proc, pg_class, ` + findGuard(deleteGuard) + ` and pg_proc.oid = tgfoid and pg_class.oid = tgrelid and proowner <> relowner`
	return step{
		drift: "the function of trigger " + deleteGuard + " doesn't belong to the table's owner",
		when:  []string{`exists (` + statement + `)`},
		fix: `begin
    execute (` + statement + `);
exception when insufficient_privilege then
    raise warning 'trigger ` + deleteGuard + ` checks nothing until an administrator runs: %', (` + statement + `);
end;`,
	}
}

// dropGuardSteps drop the triggers for pending rows if the relay's settings allow changes of them.
func (t Target) dropGuardSteps() (steps []step) {
	if !t.AllowsUpdates {
		return nil
	}
	for _, guard := range []struct{ name, refused string }{{updateGuard, "updates"}, {deleteGuard, "deletes"}} {
		steps = append(steps, step{
			drift: "trigger " + guard.name + " refuses " + guard.refused + " that these settings allow",
			when:  []string{`exists (select from ` + findGuard(guard.name) + `)`},
			fix:   `drop trigger ` + guard.name + ` on {table};`,
		})
	}
	return steps
}
