package locate

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// Limits of a search for an aggregate without an index.
const (
	unindexedRows  = 100_000
	unindexedPages = 4_000
)

// selectRecentRows returns a subquery for a bounded part of the table that has its newest rows, and that part's extent in words.
func selectRecentRows(ctx context.Context, conn *pgx.Conn, table outbox.Table) (subquery, extent string, err error) {
	column, err := findOrderingColumn(ctx, conn, table)
	if err != nil {
		return "", "", err
	}
	if column != "" {
		subquery = fmt.Sprintf("(select * from %s e order by e.%s desc limit %d)", table, column, unindexedRows)
		return subquery, fmt.Sprintf("its newest %d rows", unindexedRows), nil
	}
	subquery, err = selectLastPages(ctx, conn, table)
	return subquery, fmt.Sprintf("its last %d pages", unindexedPages), err
}

// findOrderingColumn returns the quoted column whose index has the rows by their age. It is empty if Postgres would have to sort the table.
func findOrderingColumn(ctx context.Context, conn *pgx.Conn, table outbox.Table) (string, error) {
	if m := table.Mapping(); m.IsOrderedByID() && !m.Unindexed {
		return table.Column("id"), nil
	}
	column := cmp.Or(table.Columns.Name("order"), table.Columns.Name("created_at"))
	hasIndex, err := table.HasIndexOn(ctx, conn, column)
	if !hasIndex {
		return "", err
	}
	return postgres.Quote(column), nil
}

// selectLastPages returns a subquery for the pages at the table's end, where new rows go unless vacuum has made room before them.
// Of partitions by time, it takes the newest. Of others, it takes the end of each.
func selectLastPages(ctx context.Context, conn *pgx.Conn, table outbox.Table) (string, error) {
	byTime, err := table.TimePartitioned(ctx, conn)
	if err != nil {
		return "", err
	}
	parts := `select 'true', pages::bigint, longest from ` + postgres.TableSize("$1") + ` size`
	if byTime { // a partition's constraint lets the planner leave out the others
		parts = `select coalesce(pg_catalog.pg_get_partition_constraintdef(c.oid), 'true'), pages::bigint, longest
			from pg_catalog.pg_inherits join pg_catalog.pg_class c on c.oid = inhrelid, lateral ` + postgres.TableSize("c.oid") + ` size
			where inhparent = $1 order by substring(pg_catalog.pg_get_expr(c.relpartbound, c.oid) from 'TO [(]''(.*)') collate "C" desc`
	}
	var branches []string
	var condition string
	var pages, longest int64
	left := int64(unindexedPages)
	rows, _ := conn.Query(ctx, parts, table.Layout.OID)
	_, err = pgx.ForEachRow(rows, []any{&condition, &pages, &longest}, func() error {
		if taken := min(pages, left); taken > 0 {
			first := longest - longest*taken/pages
			branches = append(branches, fmt.Sprintf("select * from %s e where (%s) and e.ctid >= '(%d,0)'", table, condition, first))
			left -= taken
		}
		return nil
	})
	if left > 0 { // the table is small
		return table.String(), err
	}
	return "(" + strings.Join(branches, " union all ") + " offset 0)", err
}
