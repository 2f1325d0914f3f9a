package outbox

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
)

// This file checks a table that is used as it is. It reads only the catalog, and needs nothing that migrate creates.

// columnFacts are the properties of a column that migrate would provide in a managed table.
type columnFacts struct {
	notNull        bool
	hasPlaceholder bool     // its default is a literal
	primaryKey     bool     // it is the whole primary key
	indexed        bool     // it is the first column of a complete B-tree, in each partition
	partitionKey   bool     // at any level, also within an expression
	maxLength      int      // in characters; 0: there is no limit
	labels         []string // of an enum
}

// readColumnFacts completes the result of readColumns.
func readColumnFacts(ctx context.Context, conn *pgx.Conn, tables []Table, layouts []Layout, catalogs []catalog) error {
	rows, _ := conn.Query(ctx, `select given.number - 1, a.attname, bool_and(declared.not_null), bool_or(declared.literal is not null),
			bool_or(c.oid = given.oid and keys.is_primary is true), bool_and(c.relkind = 'p' or keys.is_primary is not null),
			bool_or(c.relkind = 'p' and exists (select from pg_catalog.pg_depend d where d.classid = 'pg_catalog.pg_class'::regclass and d.objid = c.oid
				and d.objsubid = a.attnum and d.refclassid = d.classid and d.refobjid = c.oid and d.deptype = 'i' offset 0)),
			max(case when declared.base in ('varchar'::regtype, 'bpchar'::regtype) then greatest(declared.modifier - 4, 0) else 0 end),
			array(select enumlabel::text from pg_catalog.pg_enum where enumtypid = declared.base order by enumsortorder)
		from `+given+`, lateral `+postgres.TableTree("given.oid")+` t, `+class+`,
			lateral (select * from pg_catalog.pg_attribute where attrelid = c.oid and attnum > 0 and not attisdropped offset 0) a, lateral `+postgres.TypeOfColumn+` declared,
			lateral (select bool_or(i.indisprimary and i.indnkeyatts = 1) as is_primary from pg_catalog.pg_index i
				where i.indrelid = c.oid and i.indkey[0] = a.attnum and i.indisvalid and i.indpred is null and i.indcollation[0] = a.attcollation
					and pg_catalog.pg_index_column_has_property(i.indexrelid, 1, 'orderable')) keys
		group by given.number, a.attname, declared.base`, names(tables))
	var i int
	var name string
	var f columnFacts
	_, err := pgx.ForEachRow(rows, []any{&i, &name, &f.notNull, &f.hasPlaceholder, &f.primaryKey, &f.indexed, &f.partitionKey, &f.maxLength, &f.labels}, func() error {
		l := &layouts[i]
		c := catalogs[i]
		c.facts[name] = f
		if named := tables[i].Columns.Name("id"); name == named || named == "" && f.primaryKey {
			l.idColumn = name
			l.unindexed = !f.indexed
			l.ID = mapping.WidestType(c.types[name]) + c.collations[name]
		}
		return nil
	})
	return err
}

// withID returns the columns with this id column, unless they have one.
func withID(c event.Columns, name string) event.Columns {
	if c.Name("id") == "" && name != "" {
		names := map[string]string{"id": name}
		maps.Copy(names, c.Names)
		c.Names = names
	}
	return c
}

// checkMapping refuses a table that the relay can't use as it is. The configured columns must exist.
func (t Table) checkMapping(c catalog) error {
	return cmp.Or(t.checkMarker(c), t.checkIDIsKnown(), t.checkGenerated(c), t.checkTypes(c.types), t.checkID(c), t.checkOrder(c), t.checkStatusValues(c))
}

func (t Table) checkIDIsKnown() error {
	if t.Columns.Name("id") != "" {
		return nil
	}
	return &fault.Error{What: fmt.Sprintf("table %s has no primary key of one column", t), Remedy: "set OUTBOX_COLUMN_ID to a column whose values are unique"}
}

func (t Table) checkID(c catalog) error {
	switch id := t.Column("id"); {
	case !c.facts[t.Columns.Name("id")].notNull:
		sql := fmt.Sprintf("ALTER TABLE %s ALTER COLUMN %s SET NOT NULL", t, id)
		return &fault.Error{What: fmt.Sprintf("the id column %s of table %s allows NULL", id, t),
			Remedy: "name another in OUTBOX_COLUMN_ID, or, if inserts can wait while Postgres checks all rows, have the table's owner run " + sql, SQL: sql}
	case t.Layout.unindexed && t.Mode != Keep:
		sql := fmt.Sprintf("%s%s (%s)", postgres.CreateIndex(t.Layout.Partitioned), t, id)
		return &fault.Error{What: fmt.Sprintf("no index of table %s begins with the id column %s: each event would read the whole table", t, id),
			Remedy: "set OUTBOX_AFTER_PUBLISH=keep, name another column in OUTBOX_COLUMN_ID, or, as the table's owner," +
				postgres.IndexWarning(t.Layout.Partitioned) + " " + sql, SQL: sql}
	}
	return nil
}

func (t Table) checkOrder(c catalog) error {
	if t.Columns.Order == "" || c.facts[t.Columns.Order].notNull {
		return nil
	}
	sql := fmt.Sprintf("ALTER TABLE %s ALTER COLUMN %s SET NOT NULL", t, t.Column("order"))
	return &fault.Error{What: fmt.Sprintf("the order column %s of table %s allows NULL", t.Column("order"), t),
		Remedy: "name another in OUTBOX_COLUMN_ORDER, or, as the table's owner, " + sql, SQL: sql}
}

func (t Table) checkMarker(c catalog) error {
	status := t.Columns.Name("status")
	at := t.Columns.Name("published_at")
	for _, name := range []string{status, at} {
		if c.facts[name].partitionKey {
			return &fault.Error{What: fmt.Sprintf("table %s is partitioned by its marker %s: a row that moves to another partition arrives as a new insert", t, postgres.Quote(name)),
				Remedy: "partition it by a column that nobody updates, such as its creation time"}
		}
	}
	if status == "" && c.facts[at].notNull && !c.facts[at].hasPlaceholder && slices.Contains(timeTypes, c.types[at]) {
		return &fault.Error{What: fmt.Sprintf("column %s of table %s is NOT NULL, so every row would count as published", postgres.Quote(at), t),
			Remedy: "correct OUTBOX_COLUMN_PUBLISHED_AT, or set OUTBOX_COLUMN_STATUS; if new rows have a placeholder such as '0001-01-01', make it the column's default"}
	}
	return nil
}

// checkStatusValues refuses a configured value that is not the text of any value of the status column.
func (t Table) checkStatusValues(c catalog) error {
	name := t.Columns.Name("status")
	lists := t.Columns.Statuses
	variables := []string{"OUTBOX_STATUS_PENDING", "OUTBOX_STATUS_PUBLISHED", "OUTBOX_STATUS_FAILED", "OUTBOX_STATUS_IGNORED"}
	for i, values := range [][]string{lists.Pending, lists.Published, lists.Failed, lists.Ignored} {
		for _, value := range values {
			if wanted := c.facts[name].describeMisfit(c.types[name], value); wanted != "" {
				return &fault.Error{What: fmt.Sprintf("column %s of table %s can't have the value %q", postgres.Quote(name), t, value),
					Remedy: "in " + variables[i] + ", write " + wanted}
			}
		}
	}
	return nil
}

// describeMisfit describes the values that a column of this type takes. It is empty if value is one of them.
func (f columnFacts) describeMisfit(kind, value string) string {
	switch n, _ := strconv.ParseInt(value, 10, 64); {
	case kind == "boolean" && value != "true" && value != "false":
		return "true or false"
	case slices.Contains(mapping.IntegerTypes, kind) && strconv.FormatInt(n, 10) != value:
		return "a whole number"
	case len(f.labels) > 0 && !slices.Contains(f.labels, value):
		return "one of " + strings.Join(f.labels, ", ")
	case f.maxLength > 0 && utf8.RuneCountInString(value) > f.maxLength:
		return fmt.Sprintf("at most %d characters", f.maxLength)
	}
	return ""
}
