package dev

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"strings"

	"outbox-relay/internal/base/devname"
	"outbox-relay/internal/base/quote"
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
		if facts, err = s.db.describeRows(ctx); err != nil {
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
	if s.approved = s.db.key(); found.outbox == s.approved {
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
		Remedy: "use another database; or, if this one is not production, stop that relay and run `outbox-relay drop " + quote.Shell(slot) + "` with its variables"}}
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

// describeRows counts the rows of each table that has some.
func (db *database) describeRows(ctx context.Context) (facts []string, err error) {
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
	return facts, nil
}
