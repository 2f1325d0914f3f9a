package sweep

import (
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/postgres"
	"outbox-relay/outbox"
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

// isServed asks the planner whether a query of the table reads only the rows and index entries that it returns.
func isServed(send postgres.Send, t outbox.Table, query string) (bool, error) {
	plans, _, err := queryWithoutSorts[[]struct{ Plan planNode }](send, t, "explain (verbose, format json) "+query)
	if err != nil {
		return false, err
	}
	served := true
	var batch pgx.Batch
	for _, scan := range plans[0].Plan.listScans() {
		if scan.Filter != "" || strings.HasPrefix(scan.Type, "Bitmap") { // the planner takes a bitmap only as a last resort, as for BRIN
			return false, nil
		}
		if scan.Condition == "" {
			continue
		}
		batch.Queue(selectIndexKeys, scan.Schema, scan.Index, t.Columns.DueAt).QueryRow(func(row pgx.Row) error {
			var keys []string
			var due string
			err := row.Scan(&keys, &due)
			served = served && scan.readsOnlyMatches(keys, due)
			return err
		})
	}
	if batch.Len() > 0 {
		err = send(&batch)
	}
	return served && err == nil, err
}

// selectIndexKeys returns the keys of the index $2 in the schema $1, and the name $3 in the same form.
const selectIndexKeys = `select array(select pg_catalog.pg_get_indexdef(c.oid, key, false)
	from pg_catalog.pg_class c join pg_catalog.pg_namespace n on n.oid = c.relnamespace join pg_catalog.pg_index i on i.indexrelid = c.oid,
		pg_catalog.generate_series(1, i.indnkeyatts) key
	where n.nspname = $1 and c.relname = $2 order by key), pg_catalog.quote_ident($3)`

// explain reports whether indexes find the rows with these markers, and whether they also leave out the rows that
// aren't due. Without a marker, all rows are pending, so that no scan reads a row in vain.
func explain(send postgres.Send, t outbox.Table, markers []string) (findsPending, findsDue bool, err error) {
	id := t.Mapping().ID()
	if findsDue, err = isServed(send, t, selectDue(t, markers, id, "true", firstByDueTime(t, "1000"))); findsDue || err != nil {
		return findsDue, findsDue, err
	}
	t.Columns.DueAt = ""
	findsPending, err = isServed(send, t, selectDue(t, markers, id, "true", ""))
	return findsPending, false, err
}
