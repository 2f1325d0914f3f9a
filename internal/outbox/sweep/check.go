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
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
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

// ListAll returns the ids of all rows that the sweep takes for pending and due, as the table has them and in the database's
// encoding. Unlike Find, it includes rows that are parked or have an outcome waiting.
func (q Query) ListAll(ctx context.Context, conn postgres.Queryer) ([][]byte, error) {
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
