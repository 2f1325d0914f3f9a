package migrations

import (
	"crypto/sha256"
	"embed"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"outbox-relay/internal/postgres"
)

//go:embed 001_events.sql check_subscribers.sql partitioned tables functions
var files embed.FS

// readSQL returns an embedded file. The names are constants, so a missing file is a programming error.
func readSQL(name string) string {
	sql, err := files.ReadFile(name + ".sql")
	if err != nil {
		panic(err)
	}
	return string(sql)
}

// placeholders returns the replacer that gives SQL the names of t. {table} is a quoted name, and
// {'table'} is the same as a string literal, for to_regclass and the like. {outbox} is the table's
// regclass, and null if it doesn't exist.
func (t Target) placeholders() *strings.Replacer {
	pairs := []string{
		"{version}", strconv.Itoa(schemaVersion),
		"{outbox}", "to_regclass(" + quoteLiteral(postgres.Quote(t.Schema, t.Table)) + ")",
		"{table_name}", quoteLiteral(t.Table),
		"{new_secret}", newSecret,
		"{emit_signed}", emitSigned,
		"{database}", postgres.DatabaseOID, // too slow for each event, so outbox_relay_readers keeps its value
		"{is_own_row}", isOwnRow,
		"{live_slots}", liveSlots,
		"{is_api_role}", postgres.IsAPIRole("acl.grantee", "c"),
		"{publication_name}", quoteLiteral(t.Publication) + "::name",
	}
	for key, parts := range map[string][]string{
		"schema":            {t.home()},
		"table":             {t.Schema, t.Table},
		"id":                {t.columnName("id")},
		"created_at":        {t.columnName("created_at")},
		"checkpoints":       {t.home(), "outbox_relay_checkpoints"},
		"holds":             {t.home(), "outbox_relay_holds"},
		"secret":            {t.home(), "outbox_relay_secret"},
		"readers":           {t.home(), "outbox_relay_readers"},
		"deferred":          {t.home(), "outbox_relay_deferred"},
		"versions":          {t.home(), t.versionTable()},
		"ulid":              {t.home(), ulidName},
		"trigger":           {postgres.TriggerName(t.Table)},
		"trigger_function":  {t.home(), postgres.TriggerName(t.Table)},
		"retry":             {t.home(), RetryFunction(t.Table)},
		"retry_all":         {t.home(), RetryAllFunction(t.Table)},
		"refuse_correction": {t.home(), t.correctionFunction()},
		"emit":              {t.home(), t.emitFunction()},
	} {
		pairs = append(pairs, "{"+key+"}", quoteName(parts...), "{'"+key+"'}", quoteLiteral(postgres.Quote(parts...)))
	}
	return strings.NewReplacer(pairs...)
}

// derivedName returns the name of one of the table's constraints, indexes or companion tables.
func (t Target) derivedName(suffix string) string { return postgres.DerivedName("", t.Table, suffix) }

// relationOID returns an expression for a table or index in the relay's schema; it is null if there is none.
func (t Target) relationOID(name string) string {
	return "to_regclass(" + quoteLiteral(postgres.Quote(t.home(), name)) + ")"
}

// functionOID is relationOID for a function with these argument types.
func (t Target) functionOID(name, arguments string) string {
	return "to_regprocedure(" + quoteLiteral(postgres.Quote(t.home(), name)+"("+arguments+")") + ")"
}

// syntaxCharacter matches the characters that act even between quotes: a dollar sign can end a function's
// body, a brace can begin a placeholder, and a new line can begin an annotation of a migration tool.
var syntaxCharacter = regexp.MustCompile(`[$\\{\x01-\x1f\x7f]`)

// escapeSyntax rewrites quoted text in one of Postgres's escape syntaxes, if it needs one.
func escapeSyntax(quoted, prefix, escape string) string {
	if !syntaxCharacter.MatchString(quoted) {
		return quoted
	}
	return prefix + syntaxCharacter.ReplaceAllStringFunc(quoted, func(c string) string { return fmt.Sprintf(escape, c[0]) })
}

// quoteName is postgres.Quote for SQL that is nested in function bodies and has placeholders.
func quoteName(parts ...string) string {
	quoted := make([]string, len(parts))
	for i, part := range parts {
		quoted[i] = escapeSyntax(postgres.Quote(part), "U&", `\%04X`)
	}
	return strings.Join(quoted, ".")
}

// quoteLiteral is quote.Literal for such SQL.
func quoteLiteral(text string) string {
	return escapeSyntax("'"+strings.ReplaceAll(text, "'", "''")+"'", "E", `\x%02X`)
}

// textArray returns an expression of type text[].
func textArray(values ...string) string {
	quoted := make([]string, len(values))
	for i, value := range values {
		quoted[i] = quoteLiteral(value)
	}
	return "array[" + strings.Join(quoted, ", ") + "]::text[]"
}

// isOneOf returns the condition that a text expression equals one of the texts. It compares hashes, so that
// the printed SQL has each function's body only once.
func isOneOf(expression string, texts ...string) string {
	hashes := make([]string, len(texts))
	for i, text := range texts {
		hashes[i] = fmt.Sprintf("%x", sha256.Sum256([]byte(text)))
	}
	return hasHash(expression, hashes...)
}

// hasHash returns the condition that the SHA-256 of a text expression is one of the hexadecimal hashes.
func hasHash(expression string, hashes ...string) string {
	return "encode(sha256(convert_to(" + expression + ", 'UTF8')), 'hex') in ('" + strings.Join(hashes, "', '") + "')"
}

// missingColumns returns an expression that lists those of the columns that a table lacks. It is null if the
// table has them all, or doesn't exist.
func missingColumns(table string, columns ...string) string {
	return `(select string_agg(quote_ident(name), ', ') from unnest(` + textArray(columns...) + `) as name
    where ` + table + ` is not null and not exists (select from pg_attribute where attrelid = ` + table + ` and attname = name))`
}

// lacksColumn returns the condition that the table exists and lacks one of the columns.
func lacksColumn(table string, columns ...string) string {
	return missingColumns(table, columns...) + " is not null"
}

// executeEach returns PL/pgSQL that executes each statement that the query returns.
func executeEach(query string) string {
	return "declare statement pg_catalog.text; begin\n    for statement in " + query + "\n    loop execute statement; end loop;\nend;\n"
}
