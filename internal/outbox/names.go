package outbox

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/binding"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// Names without double quotes fold to lower case, in the relay's variables as in SQL. What
// follows finds the name that was meant, and says how it is written.

// Absent returns the error about a table that does not exist. Where there is one whose name differs only by
// its case, the error says how that is written.
func (t Table) Absent(ctx context.Context, conn *pgx.Conn) error {
	var other string
	err := conn.QueryRow(ctx, `select coalesce(min(pg_catalog.quote_ident(n.nspname) || '.' || pg_catalog.quote_ident(c.relname)), '')
		from pg_catalog.pg_class c join pg_catalog.pg_namespace n on n.oid = c.relnamespace
		where pg_catalog.lower(n.nspname) = pg_catalog.lower($1) and pg_catalog.lower(c.relname) = pg_catalog.lower($2) and c.relkind in ('r', 'p')`,
		t.Schema, t.Name).Scan(&other)
	f := &fault.Error{What: fmt.Sprintf("table %s does not exist (OUTBOX_TABLE)", t)}
	switch {
	case err != nil:
		return fmt.Errorf("look for table %s: %w", t, err)
	case other != "":
		f.Remedy = "write OUTBOX_TABLE=" + quote.Shell(other) + ": a name without double quotes folds to lower case"
	case t.Columns.AsIs:
		f.Remedy = "let the application create it, or correct OUTBOX_TABLE"
	default:
		f.Remedy = "create it with `outbox-relay migrate`, as the database's owner; " +
			"add --grant-relay ROLE and --grant-writer ROLE for the roles of the relay and the application"
		f.Shell = "outbox-relay migrate"
	}
	return f
}

// otherCase returns the column whose name differs from name only by its case; empty: there is none.
func (l Layout) otherCase(name string) string {
	for column := range l.Columns {
		if column != name && strings.EqualFold(column, name) {
			return column
		}
	}
	return ""
}

// rewrite says how to write the name of a missing column that exists in another case; empty: none of them
// does.
func rewrite(c event.Columns, missing []string, l Layout) string {
	for _, field := range append(binding.New(c, &event.Event{}).Fields, event.Field{Usual: "order", Name: c.Order}) {
		other := l.otherCase(field.Name)
		switch {
		case other == "" || !slices.Contains(missing, field.Name) || field.Usual == "status" && !c.AsIs || field.Usual == "version":
		case field.Usual == binding.Member:
			return "write " + postgres.Quote(other) + " in OUTBOX_PAYLOAD_COLUMNS"
		case field.Usual == "" && isHeaderColumn(c, field.Name):
			return "write " + postgres.Quote(other) + " in OUTBOX_HEADER_COLUMNS"
		case field.Usual == "":
			return "write {" + other + "} in OUTBOX_SUBJECT"
		default:
			remedy := "write OUTBOX_COLUMN_" + strings.ToUpper(field.Usual) + "=" + quote.Shell(postgres.Quote(other)) + ": a name without double quotes folds to lower case"
			if c.Names == nil {
				remedy += "; " + initHint
			}
			return remedy
		}
	}
	return ""
}

// CheckBefore refuses what `migrate` can't put right, before it changes anything. A table that migrate will
// create has no fault.
func (t Table) CheckBefore(ctx context.Context, conn *pgx.Conn) error {
	layouts, catalogs, err := readColumns(ctx, conn, []Table{t})
	l, c := layouts[0], catalogs[0]
	switch {
	case err != nil:
		return err
	case t.Columns.AsIs:
		return t.checkLayout(ctx, conn, l, c)
	case len(l.Columns) == 0 && t.Columns.Names == nil:
		return nil
	case len(l.Columns) == 0:
		return t.Absent(ctx, conn)
	}
	missing := l.Lacks(t.Columns.Required())
	if remedy := rewrite(t.Columns, missing, l); remedy != "" {
		return &fault.Error{What: fmt.Sprintf("table %s has no column %s", t, strings.Join(missing, ", ")), Remedy: remedy}
	}
	return cmp.Or(t.checkGenerated(c), t.checkPadding(c))
}

// checkGenerated refuses a column that the message takes and that logical decoding does not
// send: virtual ones never, stored ones from 18 on, where the publication lists them.
// Source: https://www.postgresql.org/docs/18/logical-replication-gencols.html
func (t Table) checkGenerated(c catalog) error {
	for _, field := range binding.New(t.Columns, &event.Event{}).Fields {
		if !c.unsent[field.Name] {
			continue
		}
		f := &fault.Error{What: fmt.Sprintf("column %s of table %s is generated: logical decoding does not send it", postgres.Quote(field.Name), t),
			Remedy: "make it an ordinary column, which the application or a trigger fills"}
		if field.Usual == "" {
			f.Remedy = "leave it out of " + extraVariable(t.Columns, field.Name) + ", or " + f.Remedy
		}
		return f
	}
	return nil
}

// checkPadding refuses an id of type character. Postgres pads it, so neither its text nor what it equals is
// what pgoutput sends.
func (t Table) checkPadding(c catalog) error {
	name := t.Columns.Name("id")
	if c.types[name] != "character" {
		return nil
	}
	sql := "ALTER TABLE " + t.String() + " ALTER COLUMN " + postgres.Quote(name) + " TYPE text"
	return &fault.Error{What: fmt.Sprintf("column %s of table %s is of type character, which Postgres pads", postgres.Quote(name), t),
		Remedy: "as the table's owner, " + sql + ", which rewrites the table", SQL: sql}
}
