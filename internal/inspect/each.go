package inspect

import (
	"context"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// TableCheck returns a *fault.Error if it finds a fault in one table, and another error if it can't read the table.
type TableCheck func(context.Context, postgres.Queryer, outbox.Table) error

// FindInEach returns the faults that a check finds in the tables. The rules of postgres.ReadEach apply to the check.
func FindInEach(ctx context.Context, conn *pgx.Conn, tables []outbox.Table, check TableCheck) ([]*fault.Error, error) {
	found, err := postgres.ReadEach(ctx, conn, tables, func(ctx context.Context, conn postgres.Queryer, t outbox.Table) ([]*fault.Error, error) {
		err := check(ctx, conn, t)
		if f, isFault := errors.AsType[*fault.Error](err); isFault {
			return []*fault.Error{f}, nil
		}
		return nil, err
	})
	return slices.Concat(found...), err
}
