package inspect

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// CheckFirstMarks is CheckMarkerValues, but makes up a pending row if there is none: a poller that keeps up leaves none. Its
// published rows won't do, since it may write more than the marker.
func CheckFirstMarks(ctx context.Context, conn postgres.Queryer, t outbox.Table) error {
	if err := CheckMarkerValues(ctx, conn, t); err != nil || !t.Columns.AsIs || !t.Mapping().HasMarker() {
		return err
	}
	hasPending, err := postgres.Value[bool](ctx, conn, `select exists (select from `+selectPendingRow(t)+`)`)
	if err != nil || hasPending {
		return fault.Wrap(err, "look for a pending row of %s", t)
	}
	columns, err := readNewRow(ctx, conn, t)
	if err != nil {
		return err
	}
	err = checkRules(ctx, conn, t, func(r rule) string { return selectNewRow(t, columns, r) })
	if refusal, ok := errors.AsType[*fault.Error](err); ok {
		refusal.What += " for a new row with its defaults"
		refusal.Remedy += ". If the application sets such a value at insert, run doctor again while a row is pending"
	}
	return err
}

// newValue is what a column has in a new row.
type newValue struct {
	Name, Type string
	Literal    string // in SQL; empty: only an existing row shows what it can be
}

// readNewRow assumes that the application fills the columns of the message and those that need a value, and no others.
// It evaluates no default but a literal, since a function can have effects.
func readNewRow(ctx context.Context, conn postgres.Queryer, t outbox.Table) ([]newValue, error) {
	rows, _ := conn.Query(ctx, `select attname::text, format_type(declared.base, -1), coalesce(case when declared.literal !~ '[[:alnum:]_"][(]' then declared.literal end,
			case when not declared.not_null and declared.default_value is null and attgenerated = '' then 'null' end, '')
		from pg_attribute a cross join lateral `+postgres.TypeOfColumn+` declared
		where attrelid = to_regclass($1) and attnum > 0 and not attisdropped`, t.String())
	columns, err := pgx.CollectRows(rows, pgx.RowToStructByPos[newValue])
	for i, c := range columns {
		switch {
		case c.Name == t.Columns.Name("status"):
			columns[i].Literal = quote.Literal(t.Columns.Statuses.Pending[0])
		case c.Name != t.Columns.Name("published_at") && slices.Contains(t.Columns.Required(), c.Name):
			columns[i].Literal = ""
		}
	}
	return columns, fault.Wrap(err, "read the defaults of %s", t)
}

// selectNewRow is the rowSource of such a row. It gives none if the rule would refuse its insert, since the assumption is wrong then,
// or if the rule needs a value from an existing row, and the table is empty.
func selectNewRow(t outbox.Table, columns []newValue, r rule) string {
	var values []string
	existing := "(select (null::" + t.String() + ").*)"
	for _, c := range columns {
		name := postgres.Quote(c.Name)
		if c.Literal != "" {
			values = append(values, "("+c.Literal+")::"+c.Type+" as "+name)
			continue
		}
		values = append(values, name)
		if r.Types[c.Name] != "" {
			existing = "(select * from " + t.String() + " limit 1)"
		}
	}
	return "(select " + strings.Join(values, ", ") + " from " + existing + " as existing) e where (" + r.Condition + ") is not false"
}
