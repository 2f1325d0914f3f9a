package inspect

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// This file finds the locks that keep the relay or a command waiting, and names their holders. It searches by table, because our
// statements time out quickly, and so are rarely blocked at the moment of a search.

// maxLocks is how many transactions a search names.
const maxLocks = 3

// Lock is a lock that keeps others from writing to a table.
type Lock struct {
	Schema, Table string
	// Mode is the lock's name in pg_locks, or "row lock".
	Mode string
	// IsGranted is false while the transaction itself waits for the lock. Later statements queue behind it all the same.
	IsGranted bool
	// Transaction is the virtual id of the transaction. Its PID is 0 if it is prepared.
	Transaction       string
	PID               int
	Role, Application string
	// BlockerPID is the process for which a lock that isn't granted waits, or 0 if none is known.
	BlockerPID int
}

func (l Lock) String() string {
	table := postgres.Quote(l.Schema, l.Table)
	holder := nameProcess(l.PID, "a prepared transaction")
	if l.Role != "" {
		holder += fmt.Sprintf(" (role %q, application %q)", l.Role, l.Application)
	}
	if l.IsGranted {
		return fmt.Sprintf("table %s is locked (%s) by %s", table, l.Mode, holder)
	}
	return fmt.Sprintf("table %s is locked, because %s has requested a lock (%s) and waits for %s", table, holder, l.Mode,
		nameProcess(l.BlockerPID, "another transaction"))
}

func nameProcess(pid int, fallback string) string {
	if pid == 0 {
		return fallback
	}
	return fmt.Sprint("process ", pid)
}

// DescribeLocks returns one sentence for all locks. Without any, it returns a general one that names no holder.
func DescribeLocks(locks []Lock) string {
	if len(locks) == 0 {
		return "a transaction holds a lock, and pg_locks has its process id"
	}
	var texts []string
	for _, lock := range locks {
		texts = append(texts, lock.String())
	}
	return strings.Join(texts, "; ")
}

// ExplainLockConflict adds the locks and the remedy to the error of a command that has given up waiting.
func ExplainLockConflict(conflict error, locks []Lock) error {
	return fmt.Errorf("%w: %s; try again when that transaction has ended", conflict, DescribeLocks(locks))
}

// FindLocks returns the locks on a relay's tables: its outboxes with their partitions, and its own tables. It needs only the
// configured names, and must not be called within a transaction.
func FindLocks(ctx context.Context, conn *pgx.Conn, tables outbox.Table) ([]Lock, error) {
	var names []string
	for _, table := range tables.All() {
		names = append(names, table.String())
	}
	for _, own := range postgres.OwnTables {
		names = append(names, tables.Kept(own.Name))
	}
	// Unlike to_regclass, comparing names needs no privilege on their schemas.
	locks, err := findTableLocks(ctx, conn, `c.oid in (select relid from (
			select r.oid from pg_catalog.pg_class r join pg_catalog.pg_namespace n on n.oid = r.relnamespace
			where array[n.nspname::text, r.relname::text] in (select pg_catalog.parse_ident(unnest($1::text[])))
			union select prrelid from pg_catalog.pg_publication_rel r join pg_catalog.pg_publication p on p.oid = r.prpubid where p.pubname = $2
		) as root, lateral `+postgres.TableTree("root.oid")+` as tree)`, names, tables.Publication)
	if len(locks) > 0 || err != nil {
		return locks, err
	}
	return findCheckpointLock(ctx, conn, tables)
}

// FindLocksInDatabase is FindLocks for a command that doesn't know its table yet.
func FindLocksInDatabase(ctx context.Context, conn *pgx.Conn) ([]Lock, error) {
	return findTableLocks(ctx, conn, `c.relkind in ('r', 'p') and c.relpersistence <> 't'`)
}

// findTableLocks returns one lock for each table c that meets the condition. A lock on an index counts for its table.
//
// The workers of a parallel index build hold the same lock as their leader, but only the leader locks a transaction id.
func findTableLocks(ctx context.Context, conn *pgx.Conn, condition string, args ...any) ([]Lock, error) {
	return readLocks(ctx, conn, `with held as materialized (select * from pg_catalog.pg_locks)
		select distinct on (c.oid) c.oid as relation, l.mode, l.granted, l.virtualtransaction, l.pid
		from held l left join pg_catalog.pg_index i on i.indexrelid = l.relation
			join pg_catalog.pg_class c on c.oid = coalesce(i.indrelid, l.relation),
			pg_catalog.array_position(array['ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock'], l.mode) as strength
		where l.locktype = 'relation' and strength is not null and `+condition+`
			and l.database = `+postgres.DatabaseOID+`
		order by c.oid, l.granted desc, strength desc, l.waitstart, l.pid in (select pid from held where locktype = 'transactionid') is not true, l.pid`, args...)
}

// findCheckpointLock returns the lock on the checkpoint's row, unless that is only the relay's own write.
func findCheckpointLock(ctx context.Context, conn *pgx.Conn, tables outbox.Table) ([]Lock, error) {
	locks, err := readLocks(ctx, conn, `select c.tableoid as relation, 'row lock' as mode, l.granted, l.virtualtransaction, l.pid
		from (select tableoid, xmax from `+tables.Kept(postgres.CheckpointsTable)+postgres.WhereSlot("$1")+`) c
			join pg_catalog.pg_locks l on l.transactionid = c.xmax and l.mode = 'ExclusiveLock' and l.granted`, tables.Slot)
	return slices.DeleteFunc(locks, func(l Lock) bool { return strings.Contains(l.Application, postgres.ApplicationPrefix) }), err
}

// readLocks adds the names to the locks of a query, and returns one lock for each transaction. It uses the function behind
// pg_stat_activity, because some services withhold that view.
//
// A slow query on the caller's connection can delay events. Its settings allow only nested loops, which take many seconds with
// hundreds of tables. So this query enables the other kinds of plans, and has a timeout.
func readLocks(ctx context.Context, conn *pgx.Conn, query string, args ...any) (locks []Lock, _ error) {
	var batch pgx.Batch // it is one transaction
	batch.Queue(`select pg_catalog.set_config('enable_hashjoin', 'on', true), pg_catalog.set_config('enable_seqscan', 'on', true),
		pg_catalog.set_config('statement_timeout', '2s', true)`)
	search := batch.Queue(`select distinct on (l.virtualtransaction) n.nspname::text, c.relname::text, l.mode, l.granted, l.virtualtransaction,
			coalesce(l.pid, 0), coalesce(pg_catalog.pg_get_userbyid(a.usesysid)::text, ''), coalesce(a.application_name, ''),
			coalesce(case when not l.granted then (pg_catalog.pg_blocking_pids(l.pid))[1] end, 0)
		from (`+query+`) l join pg_catalog.pg_class c on c.oid = l.relation join pg_catalog.pg_namespace n on n.oid = c.relnamespace
			left join pg_catalog.pg_stat_get_activity(null) a on a.pid = l.pid
		order by l.virtualtransaction, c.relispartition, c.oid limit `+fmt.Sprint(maxLocks), args...)
	search.Query(func(rows pgx.Rows) (err error) {
		locks, err = pgx.CollectRows(rows, pgx.RowToStructByPos[Lock])
		return err
	})
	err := conn.SendBatch(ctx, &batch).Close()
	return locks, fault.Wrap(err, "read pg_locks")
}
