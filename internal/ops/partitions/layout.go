// Package partitions checks that an outbox which is partitioned by time has the partitions that retention needs. Retention only
// drops whole partitions, and never the default one, which takes the rows of all times that no other partition covers.
package partitions

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// span is a range of time. It includes from, and excludes to.
type span struct{ from, to time.Time }

// allTime has the times that stand for MINVALUE, MAXVALUE and the infinities.
var allTime = span{time.Date(1000, 1, 1, 0, 0, 0, 0, time.UTC), time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC)}

// layout describes the partitions of a table.
type layout struct {
	// key is the quoted name of the column by which the table is partitioned.
	key string
	// defaultPartition is a quoted name with its schema. It is empty if the table has no default partition.
	defaultPartition string
	// spans has the ranges of the other partitions, the oldest first.
	spans []span
	// now is the time by Postgres's clock.
	now time.Time
}

// selectLayout locks no partition, because it gives pg_get_expr no relation. A bound names no column, so none is needed.
const selectLayout = `select pg_catalog.quote_ident(a.attname), pg_catalog.now(), bounds.starts, bounds.ends,
		coalesce((select pg_catalog.format('%s.%I', relnamespace::regnamespace, relname) from pg_catalog.pg_class where oid = p.partdefid), '')
	from pg_catalog.pg_partitioned_table p
	join pg_catalog.pg_attribute a on a.attrelid = p.partrelid and a.attnum = p.partattrs[0],
	lateral (select pg_catalog.array_agg(starts order by starts) as starts, pg_catalog.array_agg(ends order by starts) as ends
		from pg_catalog.pg_inherits i
		join pg_catalog.pg_class c on c.oid = i.inhrelid,
		pg_catalog.pg_get_expr(c.relpartbound, 0) as bound,
		greatest(substring(bound from 'FROM [(]''([^'']*)''')::timestamptz, $2::timestamptz) as starts,
		least(substring(bound from 'TO [(]''([^'']*)''')::timestamptz, $3::timestamptz) as ends
		where i.inhparent = p.partrelid and c.oid <> p.partdefid and not i.inhdetachpending) as bounds
	where p.partrelid = $1::oid and p.partstrat = 'r' and p.partnatts = 1
		and a.atttypid in ('timestamptz'::regtype, 'timestamp'::regtype, 'date'::regtype)`

// readLayout returns nil if the table isn't partitioned by time.
func readLayout(ctx context.Context, conn postgres.Queryer, t outbox.Table) (*layout, error) {
	if !t.Layout.Partitioned {
		return nil, nil
	}
	var l layout
	var starts, ends []time.Time
	err := conn.QueryRow(ctx, selectLayout, t.Layout.OID, allTime.from, allTime.to).Scan(&l.key, &l.now, &starts, &ends, &l.defaultPartition)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil, nil
	}
	if err != nil {
		return nil, fault.Wrap(err, "read the partitions of %s", t)
	}
	for i := range starts {
		l.spans = append(l.spans, span{starts[i], ends[i]})
	}
	return &l, nil
}

// listUncovered returns the ranges of time that have no partition of their own, the oldest first.
func (l *layout) listUncovered() (uncovered []span) {
	coveredUntil := allTime.from
	for _, s := range l.spans {
		if s.from.After(coveredUntil) {
			uncovered = append(uncovered, span{coveredUntil, s.from})
		}
		coveredUntil = s.to
	}
	if coveredUntil.Before(allTime.to) {
		uncovered = append(uncovered, span{coveredUntil, allTime.to})
	}
	return uncovered
}
