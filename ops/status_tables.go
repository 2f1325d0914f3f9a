package ops

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/store/tableset"
	"outbox-relay/outbox"
)

// readTableProblems returns the problems that the relay has recorded for its tables, and the tables without the
// additional ones that have a problem.
func readTableProblems(ctx context.Context, conn *pgx.Conn, tables outbox.Table) (problems []*fault.Error, rest outbox.Table, err error) {
	roster, err := tableset.ReadRoster(ctx, conn, tables)
	for _, oid := range roster.OIDs() {
		if e := roster[oid]; e.Problem != "" {
			problems = append(problems, &fault.Error{What: "table " + e.Name.String() + " can't be used: " + e.Problem, Remedy: e.Remedy})
			tables = tables.WithTables(slices.DeleteFunc(tables.All()[1:], func(t outbox.Table) bool { return t.String() == e.Name.String() }))
		}
	}
	return problems, tables, err
}
