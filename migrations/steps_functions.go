package migrations

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"outbox-relay/internal/postgres"
)

// function is an SQL function that users don't edit: migrate replaces it whenever it differs from its file.
type function struct {
	file      string // in functions/, without the extension
	name      string
	arguments string // the types
	private   bool   // only roles that were granted EXECUTE may call it
	grants    string // PL/pgSQL that runs once, when the function is created
	needed    string // a condition; empty: every outbox has the function
}

func (t Target) emitFunction() string { return postgres.FunctionName("outbox_emit", t.Table) }

const (
	askArguments       = "regclass, text"
	emitBytesArguments = "text, text, bytea, text, jsonb"
	emitTextArguments  = "text, text, text, text, jsonb"
)

// needsEmit returns the condition that the outbox has outbox_emit. An adopted table gets none, but keeps one
// that it has.
func (t Target) needsEmit() string {
	if !t.isAdopted() {
		return "true"
	}
	return t.functionOID(t.emitFunction(), emitBytesArguments) + " is not null"
}

// functions lists the functions, each after those that it calls.
func (t Target) functions() []function {
	shared := func(name, arguments string) function { return function{file: name, name: name, arguments: arguments} }
	guard := func(name string) function {
		return function{file: name, name: name, needed: strconv.FormatBool(!t.isAdopted())}
	}
	grantExecute := func(roles, name, arguments string) string {
		return grantTo(roles, "execute", "'function ' || "+t.functionOID(name, arguments))
	}
	emit := func(file, arguments string) function {
		return function{file: file, name: t.emitFunction(), arguments: arguments, private: true,
			grants: t.grantEmit(arguments), needed: t.needsEmit()}
	}
	allowRetries := grantExecute(retryingRoles, "outbox_relay_ask", askArguments)
	common := []function{
		shared("outbox_relay_publication_state", "name, regclass"),
		shared("outbox_relay_publish", "name, regclass, text[]"),
		{file: "outbox_relay_ask", name: "outbox_relay_ask", arguments: askArguments, private: true, grants: allowRetries},
		shared("outbox_relay_rotate_secret", ""),
	}
	if t.isAsIs() {
		return common
	}
	return append(common, []function{
		guard("outbox_relay_refuse_copy"),
		guard("outbox_relay_refuse_update"),
		{file: correctionFunction, name: t.correctionFunction(), needed: strconv.FormatBool(!t.isAdopted())},
		shared("outbox_relay_check_partition_key", "regclass"),
		shared("outbox_relay_add_partitions", "regclass, text, int"),
		{file: "outbox_relay_drop_partitions", name: "outbox_relay_drop_partitions", arguments: "regclass, interval", private: true},
		{file: "outbox_retry", name: RetryFunction(t.Table), arguments: "text[]", grants: allowRetries},
		{file: "outbox_retry_all", name: RetryAllFunction(t.Table)},
		{file: "outbox_relay_emit_deferred", name: "outbox_relay_emit_deferred", arguments: "regclass, name", private: true,
			grants: grantExecute(verifyingRoles, "outbox_relay_emit_deferred", "regclass, name")},
		emit("outbox_emit", emitBytesArguments),
		emit("outbox_emit_text", emitTextArguments),
	}...)
}

func describeOutdated(function string) string {
	return "function " + postgres.Name(function) + " is missing or out of date"
}

// functionSteps create or replace the functions. A function that is replaced keeps its owner and privileges.
func (t Target) functionSteps() []step {
	names := t.placeholders()
	var steps []step
	var private []string
	for _, f := range t.functions() {
		oid := t.functionOID(f.name, f.arguments)
		steps = append(steps, f.step(oid, names.Replace(readSQL("functions/"+f.file))))
		if f.private {
			private = append(private, oid)
		}
	}
	definers := `from pg_proc where prosecdef and oid in (` + strings.Join(private, ",\n        ") + `)`
	open := definers + ` and has_function_privilege('public', oid, 'execute')`
	steps = append(steps, t.handOverStep(), step{
		// A database that was copied without privileges is like this.
		drift: "every role may execute functions that run as their owner",
		when:  []string{`exists (select ` + open + `)`},
		fix:   executeEach(`select format('revoke execute on function %s from public', oid::regprocedure) ` + open),
	})
	return append(steps, t.definerSteps(definers)...)
}

// step returns the function's step. oid is an expression for the function, and definition has its final names.
func (f function) step(oid, definition string) step {
	s := step{
		drift: describeOutdated(f.name),
		when:  []string{`not exists (select from pg_proc where oid = ` + oid + "\n    and " + matchesDefinition(definition) + `)`},
		fix:   definition,
	}
	if f.needed != "" {
		s.when = append(s.when, f.needed)
	}
	privileges := f.grants
	if f.private {
		privileges = revokeFromOthers("'function ' || "+oid, `select coalesce(proacl, acldefault('f', proowner)), proowner from pg_proc where oid = `+oid) + privileges
	}
	if privileges != "" {
		s.fix = "declare is_new constant boolean := " + oid + " is null; begin\n" + definition + "if is_new then\n" + privileges + "end if;\nend;"
	}
	return s
}

// functionBody returns the text between the first two $$.
func functionBody(definition string) string { return strings.Split(definition, "$$")[1] }

// setClause matches a function's SET clause, which has a line of its own.
var setClause = regexp.MustCompile(`(?m)^    set (\w+) = '?(.*?)'?$`)

// matchesDefinition returns the condition that a row of pg_proc has the body and the attributes of a
// CREATE FUNCTION statement.
func matchesDefinition(definition string) string {
	attributes, _, _ := strings.Cut(strings.Split(definition, "$$")[2], ";")
	var settings []string
	for _, clause := range setClause.FindAllStringSubmatch(attributes, -1) {
		settings = append(settings, strings.ToLower(clause[1]+"="+clause[2]))
	}
	volatility := 'v'
	if strings.Contains(attributes, " stable") {
		volatility = 's'
	}
	return isOneOf("prosrc", functionBody(definition)) + fmt.Sprintf(`
    and provolatile = '%c' and proisstrict = %t and prosecdef = %t and lower(concat(array_to_string(proconfig, ' ')) collate "C") = %s`,
		volatility, strings.Contains(attributes, " strict"), strings.Contains(attributes, " security definer"), quoteLiteral(strings.Join(settings, " ")))
}
