package migrations

// This file has the refusal to add a column that would stop a subscription.

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/base/devname"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// SubscriberCheck refuses a migration that adds a column to a table which a subscription may receive. It is no step, since it
// covers all outboxes before the first one is changed, and since Drift must not report it.
type SubscriberCheck struct {
	// Slot is the relay's own slot.
	Slot string
	// Remedy says how to prepare the subscribers, and how to go on.
	Remedy string
}

// Run returns the refusal as a *fault.Error. It changes nothing.
func (c SubscriberCheck) Run(ctx context.Context, conn *pgx.Conn, targets []Target) error {
	const settings = "set local search_path = " + searchPath + "; set local lock_timeout = '" + lockTimeout + "';\n"
	err := executeBlock(ctx, conn, settings+c.render(targets))
	if refusal, isFromPostgres := errors.AsType[*pgconn.PgError](err); isFromPostgres && refusal.Code == pgerrcode.RaiseException {
		return &fault.Error{What: strings.TrimSuffix(refusal.Message, ": "+c.Remedy), Remedy: c.Remedy}
	}
	return fault.Wrap(err, "look for subscriptions")
}

// render returns the check as PL/pgSQL.
func (c SubscriberCheck) render(targets []Target) string {
	var tables []string
	for _, t := range targets {
		tables = append(tables, t.listAddedColumns()...)
	}
	return strings.NewReplacer(
		"{added_columns}", strings.Join(tables, ",\n            "),
		"{table_tree}", postgres.TableTree("c.oid"),
		"{slots}", slots,
		"{slot}", quoteLiteral(c.Slot),
		"{dev_slot_prefix}", quoteLiteral(devname.SlotPrefix),
		"{walsender_name}", quoteLiteral(postgres.WalsenderName),
		"{remedy}", quoteLiteral(c.Remedy),
	).Replace(readSQL("check_subscribers"))
}

// listAddedColumns returns a row of VALUES for each table: its schema, its name, and the columns that the steps add if it lacks them.
func (t Target) listAddedColumns() (rows []string) {
	add := func(schema, table string, columns []string) {
		if len(columns) > 0 {
			rows = append(rows, fmt.Sprintf("(%s, %s, %s)", quoteLiteral(schema), quoteLiteral(table), textArray(columns...)))
		}
	}
	for _, table := range postgres.OwnTablesFor(t.isAsIs()) {
		add(t.home(), table.Name, table.AddedColumns)
	}
	add(t.home(), "outbox_relay_secret", secretColumns)
	if !t.isAsIs() {
		var columns []string
		for _, column := range addedColumns {
			columns = append(columns, t.columnName(column.usual))
		}
		add(t.Schema, t.Table, columns)
	}
	return rows
}
