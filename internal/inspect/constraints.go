package inspect

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/checkpoint/skipped"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
)

// rule is a CHECK constraint, or a column's type.
type rule struct {
	Name      string
	Condition string            // in SQL
	Types     map[string]string // of the columns that it names
	Triggered bool              // a trigger can change the row before the rule is applied
}

// CheckMarkerValues refuses a marker value that the table's types or CHECK constraints refuse. It evaluates expressions of
// the table's owner, as an update would.
func CheckMarkerValues(ctx context.Context, conn postgres.Queryer, t outbox.Table) error {
	return checkRules(ctx, conn, t, func(rule) string { return selectPendingRow(t) })
}

func selectPendingRow(t outbox.Table) string {
	return skipped.NewestRows(t) + " where " + t.Mapping().Marker() + " = 'pending' limit 1"
}

// rowSource returns the end of a query, after FROM, that gives at most one pending row e to try a rule on.
type rowSource func(rule) string

// checkRules applies each rule to a row of the source, for each state that the relay writes.
func checkRules(ctx context.Context, conn postgres.Queryer, t outbox.Table, source rowSource) error {
	rows, _ := conn.Query(ctx, `select name, condition,
			(select jsonb_object_agg(attname, format_type(atttypid, -1)) from pg_attribute where attrelid = to_regclass($1) and attnum = any (columns)),
			exists (select from pg_trigger where tgrelid = to_regclass($1) and tgtype & 19 = 19) -- BEFORE UPDATE FOR EACH ROW
		from (select format('the type of column %I', attname), format('%I is not null', attname), array[attnum]
				from pg_attribute where attrelid = to_regclass($1) and attname = $2
			union all select format('constraint %I', conname), pg_get_expr(conbin, conrelid), conkey
				from pg_constraint where conrelid = to_regclass($1) and contype = 'c' and 0 < all (conkey)) as rules (name, condition, columns)`,
		t.String(), t.Columns.Name("status"))
	rules, err := pgx.CollectRows(rows, pgx.RowToStructByPos[rule])
	states := []string{"failed"}
	if t.Mode == outbox.Mark {
		states = []string{"published", "failed"}
	}
	for _, state := range states {
		for i := 0; i < len(rules) && err == nil; i++ {
			err = rules[i].check(ctx, conn, t, state, source)
		}
	}
	return err
}

// check applies the rule to a row that gets this state.
func (r rule) check(ctx context.Context, conn postgres.Queryer, t outbox.Table, state string, source rowSource) error {
	row := r.selectMarkedRow(t, state, source)
	if row == "" {
		return nil
	}
	refused, err := postgres.Value[bool](ctx, conn, `select exists (select from (`+row+` offset 0) as marked where not (`+r.Condition+`))`)
	if pgErr, ok := errors.AsType[*pgconn.PgError](err); ok && postgres.InClass(pgErr.Code, pgerrcode.DataException, pgerrcode.CheckViolation) {
		refused = true
		err = nil
	}
	if !refused {
		return fault.Wrap(err, "evaluate %s of table %s", r.Name, t)
	}
	remedy := "change it, or run `outbox-relay init` to use the table's own values"
	if t.Columns.AsIs {
		remedy = "correct OUTBOX_STATUS_" + strings.ToUpper(state) + ", or OUTBOX_COLUMN_PUBLISHED_AT"
	}
	if others := r.listOtherColumns(t); len(others) > 0 && t.Columns.AsIs {
		remedy = "the relay doesn't write " + strings.Join(others, ", ") + ": change the constraint, so that it needs no poller's value there; or " + remedy
	}
	first := t.Mapping().Assignments(state)[0]
	return &fault.Error{What: fmt.Sprintf("%s of table %s refuses the marker %s = %s", r.Name, t, postgres.Quote(first.Column), first.Value), Remedy: remedy}
}

// listOtherColumns returns the rule's columns that aren't the marker, quoted.
func (r rule) listOtherColumns(t outbox.Table) (others []string) {
	for _, name := range slices.Sorted(maps.Keys(r.Types)) {
		if name != t.Columns.Name("status") && name != t.Columns.Name("published_at") {
			others = append(others, postgres.Quote(name))
		}
	}
	return others
}

// selectMarkedRow returns a query for the rule's columns after the update. Those that the relay doesn't write come
// from the source's row, if there is one. The result is empty if the rule doesn't apply, or can't be predicted.
func (r rule) selectMarkedRow(t outbox.Table, state string, source rowSource) string {
	m := t.Mapping()
	set := m.Assignments(state)
	var written, kept []string
	for name, kind := range r.Types {
		if i := slices.IndexFunc(set, func(a mapping.Assignment) bool { return a.Column == name }); i >= 0 {
			written = append(written, "("+set[i].Value+")::"+kind+" as "+postgres.Quote(name))
		} else {
			kept = append(kept, "e."+postgres.Quote(name))
		}
	}
	selectFrom := "select " + strings.Join(slices.Concat(written, kept), ", ") + " from "
	switch {
	case written == nil:
		return ""
	case kept == nil:
		return selectFrom + "(select (null::" + m.Name + ").*) e"
	case r.Triggered, state == "failed" && !t.Columns.AsIs: // more than the marker is written
		return ""
	}
	return selectFrom + source(r)
}
