package tableset

import (
	"context"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// This file reads and drains the tables behind outbox_emit: the events that it has deferred for want of a
// secret or a slot, and the registry of slots by which it decides that. Each schema has its own.

// FindDeferring returns those of the tables that have an outbox_emit which can defer events. It reads only the catalog.
func FindDeferring(ctx context.Context, conn *pgx.Conn, tables []outbox.Table) (found []outbox.Table, err error) {
	var schemas, functions []string
	for _, t := range tables {
		schemas = append(schemas, t.Schema)
		functions = append(functions, postgres.FunctionName("outbox_emit", t.Name))
	}
	places, err := postgres.Value[[]int](ctx, conn, `select array(
		select place - 1 from unnest($1::name[], $2::name[]) with ordinality as given (schema, function, place)
		where exists (select from pg_proc where proname = function and proargtypes = '25 25 17 25 3802' -- the form for bytea
			and pronamespace = (select oid from pg_namespace where nspname = schema) and prosrc like '%outbox_relay_deferred%' offset 0))`, schemas, functions)
	for _, place := range places {
		if !tables[place].Columns.AsIs { // otherwise the function is left from an earlier installation
			found = append(found, tables[place])
		}
	}
	return found, fault.Wrap(err, "look for outbox_emit")
}

// EmitDeferred registers the table's slot, and moves some of its deferred events to WAL. It returns their number.
func EmitDeferred(ctx context.Context, conn *pgx.Conn, t outbox.Table) (int, error) {
	n, err := postgres.Value[int](ctx, conn, `select `+postgres.Quote(t.Schema, "outbox_relay_emit_deferred")+`($1::oid::regclass, $2::name)`,
		pgx.QueryExecModeDescribeExec, t.Layout.OID, t.Slot)
	return n, fault.Wrap(err, "emit the deferred events of %s", t)
}

// HasDeferred reports whether the table has deferred events.
func HasDeferred(ctx context.Context, conn postgres.Queryer, t outbox.Table) (bool, error) {
	exist, err := postgres.Value[bool](ctx, conn, `select exists (select from `+postgres.Quote(t.Schema, "outbox_relay_deferred")+`
		where outbox = to_regclass($1) or outbox_name = $2)`, t.String(), t.Name)
	return exist, fault.Wrap(err, "look for deferred events of %s", t)
}

// ReadPredecessors returns the OIDs of the tables that the same slot has read under t's name.
func ReadPredecessors(ctx context.Context, conn *pgx.Conn, t outbox.Table) ([]uint32, error) {
	oids, err := postgres.Value[[]uint32](ctx, conn, `select array(select outbox::oid from `+postgres.Quote(t.Schema, "outbox_relay_readers")+`
		where outbox_name = $1 and $2::name = any (slots) and outbox::oid <> $3)`, pgx.QueryExecModeDescribeExec, t.Name, t.Slot, t.Layout.OID)
	return oids, fault.Wrap(err, "look for tables that %s has replaced", t)
}

// isSlotRegistered reports whether the outbox_emit of a table in this schema counts on the slot to deliver its events.
// A registry that the role can't read belongs to another relay.
func isSlotRegistered(ctx context.Context, conn *pgx.Conn, schema string, table uint32, slot string) (bool, error) {
	readable, err := postgres.Value[bool](ctx, conn, `select exists (select from pg_class c join pg_namespace n on n.oid = relnamespace
		where nspname = $1 and relname = 'outbox_relay_readers' and relkind = 'r' and has_schema_privilege(n.oid, 'usage') and has_table_privilege(c.oid, 'select'))`, schema)
	if err != nil || !readable {
		return false, fault.Wrap(err, "look for the slots of schema %s", schema)
	}
	registered, err := postgres.Value[bool](ctx, conn, `select exists (select from `+postgres.Quote(schema, "outbox_relay_readers")+`
		where outbox::oid = $1 and slots = array[$2::name])`, pgx.QueryExecModeDescribeExec, table, slot)
	return registered, fault.Wrap(err, "read the slots of schema %s", schema)
}
