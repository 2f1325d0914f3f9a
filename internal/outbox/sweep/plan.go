package sweep

import (
	"context"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// planNode is a node of EXPLAIN (VERBOSE, FORMAT JSON).
type planNode struct {
	Type          string `json:"Node Type"`
	Schema, Alias string
	Index         string `json:"Index Name"`
	Condition     string `json:"Index Cond"`
	Filter        string
	Plans         []planNode
}

// listScans returns the scans among the node and those below it.
func (n planNode) listScans() (scans []planNode) {
	if strings.HasSuffix(n.Type, "Scan") {
		scans = append(scans, n)
	}
	for _, below := range n.Plans {
		scans = append(scans, below.listScans()...)
	}
	return scans
}

// readsOnlyMatches reports whether the scan's conditions limit the part of its index that it reads. They do so for the first
// keys, up to the range of due times. A condition on any later key is tested on each entry, like a filter. Names are as quote_ident prints them.
//
// Source: https://www.postgresql.org/docs/15/indexes-multicolumn.html
func (n planNode) readsOnlyMatches(keys []string, due string) bool {
	hasCondition := func(key string) bool {
		return regexp.MustCompile(regexp.QuoteMeta(n.Alias+"."+key) + `[ )]`).MatchString(n.Condition)
	}
	last := slices.IndexFunc(keys, func(key string) bool { return key == due || !hasCondition(key) })
	return last < 0 || !slices.ContainsFunc(keys[last+1:], hasCondition)
}

// Inspect returns the sweep of a table. The connection may have any settings.
func Inspect(ctx context.Context, conn *pgx.Conn, table outbox.Table) (Query, error) {
	queries, err := InspectAll(ctx, conn, []outbox.Table{table})
	if err != nil {
		return Query{}, err
	}
	return queries[0], nil
}

// InspectAll is Inspect for many tables, which share their round trips.
func InspectAll(ctx context.Context, conn *pgx.Conn, tables []outbox.Table) ([]Query, error) {
	// Without these settings, the planner ignores the indexes of a small table.
	settings := outbox.LookupSettings()
	settings["enable_sort"] = "off" // see queryWithoutSorts
	return postgres.ReadEachWith(ctx, conn, settings, tables, chooseMarkers)
}

// chooseMarkers returns the sweep of a table. A poller's partial index covers only the marker that the application writes. If such
// an index is the best one, the sweep looks only for that marker.
func chooseMarkers(ctx context.Context, conn postgres.Queryer, t outbox.Table) (Query, error) {
	complete, usual, err := readMarkers(ctx, conn, t)
	// A partial index serves all markers as one condition, and an index on the marker's column serves each by itself.
	asOne := []string{anyOf(complete)}
	q := Query{Table: t, markers: asOne, complete: complete}
	withoutDueTime := t
	withoutDueTime.Columns.DueAt = ""
	hasIndex := false
	for _, markers := range [][]string{asOne, complete, usual} {
		if err != nil || markers == nil || q.Indexed {
			break
		}
		q.Indexed, err = hasServingIndex(ctx, conn, t, markers)
		isBest := q.Indexed
		if err == nil && !q.Indexed && !hasIndex && t.Columns.DueAt != "" {
			isBest, err = hasServingIndex(ctx, conn, withoutDueTime, markers)
		}
		if isBest {
			q.markers = markers
			hasIndex = true
		}
	}
	return q, fault.Wrap(err, "plan the sweep of %s", t)
}

// hasServingIndex asks the planner whether a sweep for these markers reads only the rows and index entries that it returns.
func hasServingIndex(ctx context.Context, conn postgres.Queryer, t outbox.Table, markers []string) (bool, error) {
	query := selectDue(t, markers, t.Mapping().ID(), "true", firstByDueTime(t, "1000"))
	plans, err := postgres.Value[[]struct{ Plan planNode }](ctx, conn, "explain (verbose, format json) "+query)
	if err != nil {
		return false, err
	}
	var searches []planNode
	for _, scan := range plans[0].Plan.listScans() {
		if scan.Filter != "" || strings.HasPrefix(scan.Type, "Bitmap") { // the planner takes a bitmap only as a last resort, as for BRIN
			return false, nil
		}
		if scan.Condition != "" {
			searches = append(searches, scan)
		}
	}
	if len(searches) == 0 {
		return true, nil
	}
	return allReadOnlyMatches(ctx, conn, searches, t.Columns.DueAt)
}

// allReadOnlyMatches reads the keys of the scans' indexes in one query, since a table has a scan for each partition.
func allReadOnlyMatches(ctx context.Context, conn postgres.Queryer, scans []planNode, dueColumn string) (bool, error) {
	var schemas, indexes []string
	for _, scan := range scans {
		schemas = append(schemas, scan.Schema)
		indexes = append(indexes, scan.Index)
	}
	rows, _ := conn.Query(ctx, `select place - 1, array(select pg_catalog.pg_get_indexdef(c.oid, key, false)
			from pg_catalog.pg_class c join pg_catalog.pg_namespace n on n.oid = c.relnamespace join pg_catalog.pg_index i on i.indexrelid = c.oid,
				pg_catalog.generate_series(1, i.indnkeyatts) key
			where n.nspname = given.schema and c.relname = given.index order by key), pg_catalog.quote_ident($3)
		from unnest($1::name[], $2::name[]) with ordinality as given (schema, index, place)`, schemas, indexes, dueColumn)
	var place int
	var keys []string
	var due string
	served := true
	_, err := pgx.ForEachRow(rows, []any{&place, &keys, &due}, func() error {
		served = served && scans[place].readsOnlyMatches(keys, due)
		return nil
	})
	return served && err == nil, err
}
