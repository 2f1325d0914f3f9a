package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/ops/locate"
	"outbox-relay/internal/outbox"
)

// resolveIDs turns ids as consumers saw them into the relay's, without repetitions. An id without a row stays as it is.
func (a Admin) resolveIDs(ctx context.Context, conn *pgx.Conn, given ...string) (ids []string, err error) {
	resolved, err := a.lookUpIDs(ctx, conn, a.Table, given)
	for _, id := range given {
		ids = append(ids, cmp.Or(resolved[id], id))
	}
	return unique(ids), err
}

// lookUpIDs is locate.ResolveIDs, and waits for a locked table.
func (a Admin) lookUpIDs(ctx context.Context, conn *pgx.Conn, table outbox.Table, given []string) (resolved map[string]string, err error) {
	err = a.retryLocked(ctx, func() (err error) {
		resolved, err = locate.ResolveIDs(ctx, conn, a.Table, table, given...)
		return err
	})
	return resolved, err
}

// resolveReplay returns the table that --table or the ids name, and turns the replay's ids into those of that table.
func (a Admin) resolveReplay(ctx context.Context, conn *pgx.Conn, r *Replay) (outbox.Table, error) {
	table, err := a.findTable(cmp.Or(r.Of, a.Table.String()))
	if err != nil || len(r.IDs) == 0 && r.After == "" {
		return table, err
	}
	ids := append(slices.Clone(r.IDs), r.After)
	resolved, err := a.lookUpIDs(ctx, conn, table, ids)
	if err != nil {
		return table, err
	}
	if len(r.IDs) > 0 && len(resolved) == 0 {
		return table, errors.New("there is no such row: none has an id that --id names")
	}
	isFixed := r.Of != ""
	for i, id := range ids {
		if resolved[id] == "" {
			continue
		}
		part := a.Table.Parts([]string{resolved[id]})[0]
		if name := part.Table.String(); name != table.String() {
			if isFixed {
				return table, fmt.Errorf("%w: %s is in table %s: replay one table at a time", ErrUsage, id, name)
			}
			table = part.Table
			r.Of = name
		}
		ids[i] = part.IDs[0]
		isFixed = true
	}
	r.IDs = unique(ids[:len(ids)-1])
	r.After = ids[len(ids)-1]
	return table, nil
}
