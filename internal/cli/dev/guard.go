package dev

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/devname"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// checkAllowed refuses what `run` has used, and asks before dev first works on rows or messages that are not its own. It changes
// nothing. It precedes every start, since a port-forward can lead to another server by then.
func (s *supervisor) checkAllowed(ctx context.Context) (streamState, error) {
	if err := s.db.checkUnused(ctx); err != nil {
		return streamState{}, err
	}
	found, err := s.stream.choose(ctx, s.db, s.NamesStream)
	if err != nil {
		return found, err
	}
	now, err := s.db.readSnapshot(ctx)
	if err != nil {
		return found, err
	}
	var facts []string
	if s.approved != s.db.key() && (found.outbox != s.db.key() || found.foreign > 0) {
		if facts, err = s.db.describeUse(ctx); err != nil {
			return found, err
		}
	}
	if found.foreign > 0 {
		facts = append(facts, fmt.Sprintf("stream %s has had messages that are not from dev (%d)", s.stream.config.Stream.Name, found.foreign))
	}
	if len(found.usedByOthers) > 0 && s.approved == "" { // later, they can be dev's own events from a replaced Postgres
		facts = append(facts, "another relay has published to stream "+strings.Join(found.usedByOthers, ", "))
	}
	if len(facts) > 0 {
		if err := s.Confirm(ctx, s.db.describeServer()+": "+strings.Join(facts, "; ")); err != nil {
			return found, refusedError{err}
		}
	}
	s.approved = s.db.key()
	if found.outbox == s.approved {
		s.published = found.table
	}
	if columns := s.db.table.Columns; now.table == "" && (columns.AsIs || columns.Names != nil) { // the application creates it
		return found, absentError{s.db.table.Absent(ctx, s.db.conn)}
	}
	return found, nil
}

// checkUnused refuses a database in which `run` has a checkpoint or its slot. It looks in every schema: without the variables of
// production, dev would otherwise install a second outbox there.
func (db *database) checkUnused(ctx context.Context) error {
	tables, err := postgres.Value[[]string](ctx, db.conn, `select array(select oid::regclass::text from pg_catalog.pg_class where relname = $1 and relkind = 'r')`,
		postgres.CheckpointsTable)
	if err != nil {
		return fault.Wrap(err, "look for table %s", postgres.CheckpointsTable)
	}
	slots := `select slot_name::text from pg_catalog.pg_replication_slots where slot_name = $1 and database = pg_catalog.current_database()`
	for _, table := range tables {
		slots += ` union all select slot from ` + table
	}
	slot, err := postgres.Value[string](ctx, db.conn, `select coalesce(min(slot), '') from (`+slots+`) as used (slot) where not starts_with(slot, $2)`,
		db.runSlot, devname.SlotPrefix)
	if err != nil || slot == "" {
		return fault.Wrap(err, "read %s", postgres.CheckpointsTable)
	}
	return refusedError{&fault.Error{What: fmt.Sprintf("dev refuses %s: `outbox-relay run` has used it, with slot %s", db.describeServer(), slot),
		Remedy: "use another database; or, if this one is not production, " + fault.RemoveRelay}}
}

// hasSlot reports whether the cluster has a slot, in any database.
func (db *database) hasSlot(ctx context.Context, slot string) (bool, error) {
	return postgres.Value[bool](ctx, db.conn, `select exists (select from pg_catalog.pg_replication_slots where slot_name = $1)`, slot)
}

func (db *database) describeServer() string {
	c := db.conn.Config()
	return "database " + db.name + " on " + net.JoinHostPort(c.Host, strconv.Itoa(int(c.Port)))
}

// maxCounted bounds the work on a table of production.
const maxCounted = 1_000_000

// describeUse lists the signs that the database is in use. An empty outbox proves nothing, since a poller may delete each row.
func (db *database) describeUse(ctx context.Context) (facts []string, err error) {
	tables, err := db.listTables(ctx)
	if err == nil {
		tables, err = postgres.Value[[]string](ctx, db.conn, `select array(select name from unnest($1::text[]) as name where pg_catalog.to_regclass(name) is not null)`, tables)
	}
	if err != nil {
		return nil, err
	}
	for _, table := range tables {
		switch rows, err := postgres.Value[int](ctx, db.conn, `select count(*) from (select from `+table+` limit $1) as counted`, maxCounted+1); {
		case err != nil:
			return nil, fmt.Errorf("count the rows of %s: %w", table, err)
		case rows > maxCounted:
			facts = append(facts, fmt.Sprintf("table %s has more than %d rows", table, maxCounted))
		case rows == 1:
			facts = append(facts, fmt.Sprintf("table %s has 1 row", table))
		case rows > 0:
			facts = append(facts, fmt.Sprintf("table %s has %d rows", table, rows))
		}
	}
	large, err := db.findLargeTable(ctx, tables)
	if err != nil {
		return nil, fmt.Errorf("look for large tables: %w", err)
	}
	if large != "" {
		facts = append(facts, fmt.Sprintf("table %s has more than %d rows", large, largeTable))
	}
	// A walsender without a database serves a standby. Every role can read these columns.
	readers, err := postgres.Value[[]string](ctx, db.conn, `select array(
		select 'its server has a standby' from pg_catalog.pg_stat_replication join pg_catalog.pg_stat_activity a using (pid) where a.datid is null
		union select 'its server has a standby' from pg_catalog.pg_replication_slots where slot_type = 'physical' and restart_lsn is not null
		union select 'it has the replication slot ' || slot_name from pg_catalog.pg_replication_slots
			where database = pg_catalog.current_database() and not starts_with(slot_name, $1) order by 1)`, devname.SlotPrefix)
	return append(facts, readers...), fault.Wrap(err, "look for standbys and slots")
}

// largeTable is the number of rows above which a table is a sign of production.
const largeTable = 100_000

// findLargeTable returns such a table that is no outbox; empty: there is none. Statistics can be missing, or older than a reset of the database,
// so they decide only where the role can't count. A row takes at least 28 bytes.
func (db *database) findLargeTable(ctx context.Context, outboxes []string) (string, error) {
	type candidate struct {
		Name     string
		CanCount bool
		Rows     int64
	}
	rows, _ := db.conn.Query(ctx, `select root::regclass::text, bool_and(has_schema_privilege(relnamespace, 'USAGE'))
			and has_table_privilege(root, 'SELECT') and not row_security_active(root), sum(greatest(reltuples, pg_stat_get_live_tuples(c.oid)))::bigint
		from pg_catalog.pg_class c, coalesce(pg_partition_root(c.oid)::oid, c.oid) as root
		where relkind = 'r' and relpersistence <> 't' and relnamespace <> 'pg_catalog'::regnamespace and root <> all ($1::text[]::regclass[])
		group by root having sum(pg_relation_size(c.oid)) > 28 * $2 order by 3 desc`, outboxes, largeTable)
	candidates, err := pgx.CollectRows(rows, pgx.RowToStructByPos[candidate])
	for _, c := range candidates {
		if c.CanCount {
			c.Rows, err = postgres.Value[int64](ctx, db.conn, `select count(*) from (select from `+c.Name+` limit $1) as counted`, largeTable+1)
		}
		if err != nil || c.Rows > largeTable {
			return c.Name, err
		}
	}
	return "", err
}
