package outbox

import (
	"context"
	"fmt"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// Partition is a partition that holds rows itself, and is not partitioned further.
type Partition struct {
	OID      uint32
	Name     string // with its schema, quoted for SQL
	Unlogged bool   // it writes no WAL
	// Recent says that the partition, or one that contains it, was attached since the oldest catalog that
	// the slot still needs: possibly while no relay ran. Rows that were inserted before that came through
	// no publication.
	Recent bool
	Root   Table // whose partition it is
}

// class joins c, the row of pg_class, to t.relid. OFFSET 0 has Postgres look it up by its oid: it could also begin with
// every relation of the database.
const class = `lateral (select * from pg_catalog.pg_class where oid = t.relid offset 0) c`

// Partitions returns the partitions of the table; none where it is not partitioned. It locks none of them. The age of
// xmin in pg_inherits says when a partition was attached; catalog_xmin of the slot is what it is compared with.
func (t Table) Partitions(ctx context.Context, conn *pgx.Conn) ([]Partition, error) {
	rows, _ := conn.Query(ctx, `select c.oid, pg_catalog.format('%I.%I', n.nspname, c.relname), c.relpersistence <> 'p',
			exists (select from pg_catalog.pg_partition_ancestors(c.oid) a join pg_catalog.pg_inherits i on i.inhrelid = a.relid
				join pg_catalog.pg_replication_slots s on s.slot_name = $2
				where pg_catalog.age(i.xmin) <= pg_catalog.age(s.catalog_xmin))
		from `+postgres.TableTree("pg_catalog.to_regclass($1)")+` t, `+class+` join pg_catalog.pg_namespace n on n.oid = c.relnamespace
		where c.relkind <> 'p' and c.relispartition`, t.String(), t.Slot)
	partitions, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (Partition, error) {
		p := Partition{Root: t}
		return p, row.Scan(&p.OID, &p.Name, &p.Unlogged, &p.Recent)
	})
	return partitions, fault.Wrap(err, "list the partitions of %s", t)
}

// PendingSeen looks at up to limit pending rows of a partition that have no leftover, and returns the ids of those whose
// transactions had ended in that snapshot. If the partition is locked, or may have been rewritten since, tryAgain is true
// instead. The next attempt needs a new snapshot.
func (t Table) PendingSeen(ctx context.Context, conn *pgx.Conn, p Partition, in Snapshot, limit int) (ids []string, tryAgain bool, err error) {
	err = pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, `set local lock_timeout = '100ms'`); err != nil {
			return err
		}
		// The condition that all its rows fulfil: a query of the whole table with it reads no other partition, and needs
		// no right on this one. A partition that is gone, or is none any more, has none.
		condition, err := postgres.Value[*string](ctx, tx.Conn(), `select (select coalesce(pg_catalog.pg_get_partition_constraintdef(oid), 'true')
			from pg_catalog.pg_class where oid = $1 and relispartition)`, p.OID)
		if err != nil || condition == nil {
			return err
		}
		rows, _ := tx.Query(ctx, fmt.Sprintf(`select e.* from (select %[1]s as id, e.xmin::text::bigint, %[8]s from %[2]s e
				where e.tableoid = $2 and %[7]s = 'pending' and (%[3]s)) as e(id, xmin, may_be_rewritten)
			where not exists (select from %[4]s l where l.slot = $1 and l.id = %[6]s) limit %[5]d`,
			t.ID("e"), t, *condition, t.Kept("outbox_relay_leftovers"), limit, t.Known("e.id"), t.Mapping().State(), t.Mapping().MayBeRewritten()), t.Slot, p.OID)
		var id string
		var xmin int64
		var mayBeRewritten bool
		_, err = pgx.ForEachRow(rows, []any{&id, &xmin, &mayBeRewritten}, func() error {
			if in.Ended(uint32(xmin)) {
				ids = append(ids, id)
			} else if mayBeRewritten {
				tryAgain = true
			}
			return nil
		})
		return err
	})
	if tryAgain && err == nil || postgres.HasCode(err, pgerrcode.LockNotAvailable) {
		return nil, true, nil
	}
	return ids, false, fault.Wrap(err, "look for pending rows of partition %s", p.Name)
}
