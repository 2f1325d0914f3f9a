package sweep

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/outbox"
)

// This file serves the commands, whose connections may lack outbox.LookupSettings.

// withSettings calls do in a read-only transaction with these settings. The session's own stay as they were.
func withSettings(ctx context.Context, conn *pgx.Conn, settings map[string]string, do func() error) error {
	return pgx.BeginTxFunc(ctx, conn, pgx.TxOptions{AccessMode: pgx.ReadOnly}, func(pgx.Tx) error {
		if _, err := conn.Exec(ctx, `select pg_catalog.set_config(key, value, true) from pg_catalog.jsonb_each_text($1)`, settings); err != nil {
			return fmt.Errorf("apply the settings of the sweep: %w", err)
		}
		return do()
	})
}

// Inspect is Prepare for a connection with any settings.
func Inspect(ctx context.Context, conn *pgx.Conn, table outbox.Table) (q Query, err error) {
	err = withSettings(ctx, conn, outbox.LookupSettings(), func() (err error) {
		q, err = Prepare(postgres.SendAlone(ctx, conn), table)
		return err
	})
	return q, err
}

// InspectAll is Inspect for many tables, which share their round trips.
func InspectAll(ctx context.Context, conn *pgx.Conn, tables []outbox.Table) ([]Query, error) {
	settings := outbox.LookupSettings()
	settings["enable_sort"] = "off" // see queryWithoutSorts
	return postgres.ReadEachWith(ctx, conn, settings, tables, chooseMarkers)
}

// chooseMarkers makes the same choice as Prepare, for queries that run without sorts.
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

// ListAll returns the ids of all rows that the sweep takes for pending and due, as the table has them and in the database's
// encoding. Unlike Find, it includes rows that are parked or have an outcome waiting.
func (q Query) ListAll(ctx context.Context, conn *pgx.Conn) ([][]byte, error) {
	rows, _ := conn.Query(ctx, selectDue(q.Table, q.markers, `pg_catalog.convert_to(`+q.Table.ID("e")+`, pg_catalog.getdatabaseencoding())`, "true", ""))
	ids, err := pgx.CollectRows(rows, pgx.RowTo[[]byte])
	return ids, fault.Wrap(err, "list the pending rows of %s", q.Table)
}

const (
	// Between two sweeps, the relay pauses for minPause, or for pauseFactor times the duration of an empty sweep.
	minPause    = time.Second
	pauseFactor = 100
	// maxTrial is how long FindUnindexed tries the sweep.
	maxTrial = 2 * time.Second
)

// FindUnindexed returns one fault for all tables whose sweep no index serves, or none. It tries their sweep, to say how late
// rows can be.
func FindUnindexed(ctx context.Context, conn *pgx.Conn, tables outbox.Table) ([]*fault.Error, error) {
	var unindexed []Query
	var names, statements []string
	queries, err := InspectAll(ctx, conn, tables.All())
	if err != nil {
		return nil, err
	}
	for _, q := range queries {
		if !q.Indexed {
			unindexed = append(unindexed, q)
			names = append(names, q.Table.String())
			statements = append(statements, q.CreateIndex())
		}
	}
	if len(unindexed) == 0 {
		return nil, nil
	}
	took, err := timeSweep(ctx, conn, unindexed)
	late := "up to " + max(minPause, pauseFactor*took).Round(time.Second).String()
	if took >= maxTrial {
		late = "more than " + (pauseFactor * maxTrial).String()
	}
	warning := postgres.IndexWarning(slices.ContainsFunc(unindexed, func(q Query) bool { return q.Table.Layout.Partitioned }))
	return []*fault.Error{{What: fmt.Sprintf("no index serves the sweep of %s: rows that fall due or are pending again are published %s late, and later as the table grows",
		strings.Join(names, ", "), late), Remedy: "run as the owner of the table" + warning + ":", SQL: strings.Join(statements, "; ")}}, err
}

// timeSweep returns how long Postgres works for one sweep. It gives up after maxTrial.
func timeSweep(ctx context.Context, conn *pgx.Conn, queries []Query) (took time.Duration, err error) {
	began := time.Now()
	settings := outbox.LookupSettings()
	settings["statement_timeout"] = maxTrial.String()
	err = withSettings(ctx, conn, settings, func() (err error) {
		for i := 0; i < len(queries) && err == nil && took < maxTrial; i++ {
			var work time.Duration
			_, work, err = queries[i].Find(postgres.SendAlone(ctx, conn), 1)
			took += work
		}
		return err
	})
	if postgres.HasCode(err, pgerrcode.QueryCanceled) && time.Since(began) >= maxTrial {
		return maxTrial, nil
	}
	return took, err
}
