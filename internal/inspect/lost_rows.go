package inspect

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// This file finds parked events that the application has removed without knowing that they were never published.

// FindLostParkedRows returns a fault for each table with parked rows that were deleted or marked as published, unless its rows show
// their failures. It checks each table's outbox.CensusFailed oldest failures, which a cleanup reaches first.
func FindLostParkedRows(ctx context.Context, conn *pgx.Conn, tables outbox.Table) ([]*fault.Error, error) {
	return FindInEach(ctx, conn, tables.All(), func(ctx context.Context, conn postgres.Queryer, t outbox.Table) error {
		if !t.Mapping().HidesFailures() {
			return nil
		}
		ids, err := readLostIDs(ctx, conn, t)
		if err != nil || len(ids) == 0 {
			return fault.Wrap(err, "look for the parked rows of %s", t)
		}
		return describeLostRows(t, ids)
	})
}

// readLostIDs returns the ids of failures that have no unpublished row, oldest first.
func readLostIDs(ctx context.Context, conn postgres.Queryer, table outbox.Table) ([]string, error) {
	m := table.Mapping()
	return postgres.Value[[]string](ctx, conn, `with parked as materialized (select id, failed_at from `+m.Failures+`
			where outbox = $1::text::regclass and status = 'failed' and `+m.ToKey("id")+` is not null order by failed_at limit $2)
		select array(select id from parked where id not in (
			select `+m.ID()+` collate "default" from `+m.Name+` e where `+m.IsAmong("array(select id from parked)")+` and (`+m.Marker()+` <> 'published') is true)
			order by failed_at, id)`, table.String(), outbox.CensusFailed)
}

// describeLostRows returns the fault, with a statement that deletes the table's failures that have no unpublished row.
func describeLostRows(table outbox.Table, ids []string) *fault.Error {
	m := table.Mapping()
	row := m.Key() + " = " + m.ToKey("f.id")
	if m.HasMarker() {
		row += " AND " + m.Marker() + " <> 'published'"
	}
	sql := fmt.Sprintf("DELETE FROM %s f WHERE outbox = %s::regclass AND status = 'failed' AND NOT EXISTS (SELECT FROM %s e WHERE %s) RETURNING id, failed_reasons",
		m.Failures, quote.Literal(m.Name), m.Name, row)
	return &fault.Error{
		What: fmt.Sprintf("parked rows of %s were deleted or marked as published, but their events were never published: %d, such as id %s",
			table, len(ids), quote.Cut(ids[0])),
		Remedy: "write these events again if you need them, and keep the cleanup away from parked rows (docs/tables.md#parked-rows-and-your-cleanup); " +
			"as the table's owner, run this to list them and end this report: " + quote.Statement(sql)}
}

// CheckParkedIDs reports the events that were parked with an id that the table's id column can't have.
func CheckParkedIDs(ctx context.Context, conn postgres.Queryer, table outbox.Table) error {
	m := table.Mapping()
	if m.Failures == "" {
		return nil
	}
	failures := fmt.Sprintf("FROM %s WHERE outbox = %s::regclass AND status = 'failed' AND %s IS NULL", m.Failures, quote.Literal(m.Name), m.ToKey("id"))
	ids, err := postgres.Value[[]string](ctx, conn, `select array(select id `+failures+` limit 1)`)
	if len(ids) == 0 {
		return fault.Wrap(err, "look for the parked rows of %s", table)
	}
	return &fault.Error{
		What: fmt.Sprintf("events of %s, such as id %s, were parked when OUTBOX_COLUMN_ID named another column: their rows can't be found by column %s",
			table, quote.Cut(ids[0]), table.Column("id")),
		Remedy: "check that this command and the relay have the same OUTBOX_COLUMN_ID. If so, find these rows by the former column, " +
			"and check each with `outbox-relay show ID` and its new id; " +
			"to list the former ids and end this report: " + quote.Statement("DELETE "+failures+" RETURNING id, failed_reasons")}
}
