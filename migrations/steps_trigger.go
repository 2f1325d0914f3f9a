package migrations

import (
	"regexp"
	"strings"

	"outbox-relay/internal/postgres"
)

const ulidName = "gen_random_ulid"

// triggerColumns are the columns that the trigger sets.
var triggerColumns = []string{
	"id", "version", "status", "published_at", "failed_at", "failed_reasons", "failed_attempts", "retried_at", "retried_attempts", "created_at",
}

// The bodies of the built-in outbox's functions. Users may edit both functions, for ids of another form, so
// migrate replaces or removes one only if it has one of these bodies.
var (
	plainTriggerBody       = functionBody(readSQL("001_events"))
	partitionedTriggerBody = functionBody(readSQL("partitioned/events"))

	ulidBodies       = regexp.MustCompile(`(?s)\$ulid\$(.*?)\$ulid\$`).FindAllStringSubmatch(readSQL("001_events"), -1)
	ulidBodySince18  = ulidBodies[0][1]
	ulidBodyBefore18 = ulidBodies[1][1]
)

const (
	triggerFunctionOID = `to_regprocedure({'trigger_function'} || '()')`
	ulidOID            = `to_regprocedure({'ulid'} || '()')`

	// outboxTriggers is a FROM clause with the outbox's triggers and their functions.
	outboxTriggers = `pg_trigger join pg_proc on pg_proc.oid = tgfoid and tgrelid = {outbox}`

	// qualifiedULID is an SQL literal with a regular expression for a call of gen_random_ulid in any schema. It has no colon, since
	// SQLAlchemy takes a colon before a word for a parameter, even within a literal.
	qualifiedULID = `E'(((U&)?("[^"]*")+|[^\\s".()|=,]+)[.]gen_random_ulid[(][)])'`

	// wasAdopted recognizes a table that was migrated with OUTBOX_COLUMN_ variables. A trigger would
	// overwrite its application's ids, so it gets none even if the variables are unset now.
	wasAdopted = `(` + triggerFunctionOID + ` is null and to_regprocedure({'retry'} || '(text[])') is not null
    and ` + statusDefaultsToPending + ` and not ` + isBuiltInTable + `)`
)

// isShippedTriggerFunction holds for a row of pg_proc that some release has created, in any schema.
var isShippedTriggerFunction = isOneOf(`regexp_replace(prosrc, `+qualifiedULID+`, 'gen_random_ulid()')`, plainTriggerBody, partitionedTriggerBody)

// isShippedULID is the same for gen_random_ulid. The hashes are those of its two bodies up to schema 11.
var isShippedULID = "(" + isOneOf("prosrc", ulidBodySince18, ulidBodyBefore18) + " or " + hasHash("prosrc",
	"6c37aa3bf477e80fa5c1b90ab919ffb183bbbbcb994288b312bc3ee12e25e33a", "bebc5a5e21556cc22877d120b02a096f8499835863090b0cc95a44bafa66aae8") + ")"

// applicationGivesIDs recognizes a migrated outbox whose trigger was dropped on purpose: it has ids that the
// trigger's function doesn't make. Those sort before or after all of ours, so the id's index finds them. Hidden rows may have such ids.
var applicationGivesIDs = `(to_regprocedure({'retry'} || '(text[])') is not null
    and exists (select from pg_proc where oid = ` + triggerFunctionOID + ` and ` + isShippedTriggerFunction + `)
    and (select row_security_active({outbox}) or not (starts_with(min(id::text), 'event_') and starts_with(max(id::text), 'event_')) from {table}) is true)`

// brokenTriggers is a FROM clause with our triggers on an application's table that lacks columns which they
// set, so that every insert fails. Releases up to schema 11 left such a trigger behind when they failed.
func brokenTriggers() string {
	return outboxTriggers + ` and ` + isShippedTriggerFunction + `
        and ` + lacksColumn("{outbox}", triggerColumns...) + ` and not ` + isBuiltInTable
}

// brokenTriggerHint returns an expression to append to a remedy. It is empty unless inserts fail.
func brokenTriggerHint() string {
	return `coalesce((select format('. Every INSERT fails now, because of a trigger from an earlier migrate. To fix that at once: DROP TRIGGER %I ON %s', tgname, {outbox})
        from ` + brokenTriggers() + ` limit 1), '')`
}

// hasWorkingTrigger returns the condition that our trigger function, edited or not, fills the outbox's rows.
func hasWorkingTrigger() string {
	return `(exists (select from ` + outboxTriggers + ` and tgfoid = ` + triggerFunctionOID + ` and prosrc like '%new.retried_attempts%')
    and not exists (select from ` + brokenTriggers() + `))`
}

// hasTrigger returns the condition that the outbox has our trigger, even if it is disabled, edited or renamed.
// A tgtype of 7 means BEFORE INSERT FOR EACH ROW.
func (t Target) hasTrigger() string {
	return `exists (select from ` + outboxTriggers + `
    and (tgname = ` + quoteLiteral(postgres.TriggerName(t.Table)) + ` or tgtype = 7 and prosrc like '%new.retried_attempts = 0%'))`
}

// needsULID returns the condition that a function of this outbox calls gen_random_ulid.
func (t Target) needsULID() string {
	if !t.isAdopted() {
		return "true"
	}
	return "(" + t.needsEmit() + " or " + hasWorkingTrigger() + ")"
}

// removeBrokenTriggerStep drops such a trigger, and its function unless another trigger uses that.
func removeBrokenTriggerStep() step {
	return step{
		drift: "a trigger from an earlier migrate fails every insert",
		when:  []string{`exists (select from ` + brokenTriggers() + `)`},
		fix: executeEach(`select concat(format('drop trigger %I on %s;', tgname, {outbox}), case when not exists (
            select from pg_trigger as other where other.tgfoid = pg_proc.oid and other.oid <> pg_trigger.oid and other.tgparentid = 0)
            then 'drop function ' || tgfoid::regprocedure end)
        from ` + brokenTriggers()),
	}
}

// triggerRefusals are about functions that migrate may not replace, and can't use as they are.
func (t Target) triggerRefusals() []step {
	refusals := []step{{
		drift: "an edited trigger function calls a function that is gone",
		refusal: `select format('inserts fail: function %s calls %s, which does not exist', tgfoid::regprocedure, called),
        format('the function was edited, so migrate leaves it alone: make it call %s()', {'ulid'})
    from ` + outboxTriggers + `, substring(regexp_replace(prosrc, '--.*', '', 'gn') from ` + qualifiedULID + `) as called
    where case when called not like 'U&%' and not ` + isShippedTriggerFunction + `
        then to_regprocedure(called) is null and (parse_ident(called, false))[1] <> ` + quoteLiteral(t.Schema) + ` end`,
	}}
	if t.isAdopted() {
		return refusals
	}
	return append(refusals, step{
		drift: "the application has a function of the same name",
		when:  []string{`to_regclass({'checkpoints'}) is null and not ` + t.hasTrigger()},
		refusal: `select format('function %s already exists and is not the outbox''s', oid::regprocedure),
        'rename it, or put the outbox into a schema of its own (OUTBOX_TABLE=schema.table)'
    from pg_proc where oid = ` + ulidOID + ` and not ` + isShippedULID + `
        or oid = ` + triggerFunctionOID + ` and prosrc not like '%new.retried_attempts%'`,
	})
}

// triggerSteps create gen_random_ulid, the trigger function and the trigger. For an adopted table they only
// keep up to date what it already uses.
func (t Target) triggerSteps() []step {
	const (
		since18 = `current_setting('server_version_num')::int >= 180000`
		// A row's partition is chosen before its trigger runs, so the trigger must not change created_at.
		keyedByTime = `exists (select from pg_partitioned_table join pg_attribute on attrelid = partrelid and attnum = partattrs[0]
    where partrelid = {outbox} and attname = 'created_at' and atthasdef)`
	)
	steps := []step{
		t.ulidStep(since18, ulidBodySince18),
		t.ulidStep("not "+since18, ulidBodyBefore18),
		t.triggerFunctionStep(keyedByTime, partitionedTriggerBody),
		t.triggerFunctionStep("not "+keyedByTime, plainTriggerBody),
		{
			// The trigger calls it as the inserting role, and default privileges can take EXECUTE from PUBLIC.
			drift: "not every role may execute gen_random_ulid",
			when:  []string{`not has_function_privilege('public', ` + ulidOID + `, 'execute')`, t.needsULID()},
			fix:   `grant execute on function {ulid}() to public;`,
		},
	}
	if t.isAdopted() {
		return steps
	}
	outdated := outboxTriggers + ` and tgenabled = 'O' and ` + isShippedTriggerFunction + `
        and (tgfoid is distinct from ` + triggerFunctionOID + ` or tgtype <> 7 or tgname <> ` + quoteLiteral(postgres.TriggerName(t.Table)) + `)`
	return append(steps, step{
		drift: "the trigger is out of date",
		when:  []string{`exists (select from ` + outdated + `)`},
		fix: executeEach(`select format('drop trigger %I on %s', tgname, {outbox}) from `+outdated) +
			`raise warning 'if the table was renamed, its old functions fail: call % and % instead', {'emit'}, {'retry'};`,
	}, step{
		drift: describeMissing("trigger", postgres.TriggerName(t.Table)),
		when:  []string{`{outbox} is not null and not ` + t.hasTrigger(), `not ` + wasAdopted, `not ` + applicationGivesIDs},
		fix:   `create trigger {trigger} before insert on {table} for each row execute function {trigger_function}();`,
	})
}

// ulidStep creates gen_random_ulid on the servers for which the body is meant. It replaces the body of an
// older release, or that of other servers, which an upgrade or a dump brings along.
func (t Target) ulidStep(server, body string) step {
	return step{
		drift: describeOutdated(ulidName),
		when: []string{server + ` and not exists (select from pg_proc where oid = ` + ulidOID + `
    and (` + isOneOf("prosrc", body) + ` or not ` + isShippedULID + `))`, t.needsULID()},
		fix: `declare body constant pg_catalog.text := $$` + body + `$$; begin
    -- An existing function keeps its attributes.
    execute coalesce((select replace(pg_get_functiondef(oid), prosrc, body) from pg_proc where oid = ` + ulidOID + `),
        format('create function %s() returns text as %L language plpgsql volatile', {'ulid'}, body));
end;`,
	}
}

// triggerFunctionStep creates the trigger function for the tables for which the body is meant. The call of
// gen_random_ulid gets its schema: a SET clause would do as well, but costs every insert.
func (t Target) triggerFunctionStep(table, body string) step {
	body = strings.Replace(body, "|| "+ulidName, "|| "+quoteName(t.Schema)+"."+ulidName, 1)
	needed := `not ` + wasAdopted
	if t.isAdopted() {
		needed = hasWorkingTrigger()
	}
	return step{
		drift: describeOutdated(postgres.TriggerName(t.Table)),
		when: []string{table, `not exists (select from pg_proc where oid = ` + triggerFunctionOID + `
    and (` + isOneOf("prosrc", body) + ` or not ` + isShippedTriggerFunction + `))`, needed},
		fix: `create or replace function {trigger_function}() returns trigger as $$` + body + `$$ language plpgsql;`,
	}
}
