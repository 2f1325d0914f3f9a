package migrations

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/postgres"
)

// Applied returns the newest schema that t's version table lists, and the schema of this release. It is an
// error if there is no version table. Only Drift says whether the objects are really there.
func Applied(ctx context.Context, conn *pgx.Conn, t Target) (applied, newest int64, err error) {
	versions := postgres.Quote(t.Schema, t.versionTable())
	if err := conn.QueryRow(ctx, `select coalesce(max(version_id), 0) from `+versions+` where is_applied`).Scan(&applied); err != nil {
		return 0, 0, fmt.Errorf("read which migrations of %s are applied: %w", t, err)
	}
	return applied, schemaVersion, nil
}

// Drift describes each difference that Up would fix, except in the publication. If Up would refuse, Drift
// returns that error. It only reads, and the relay's role may call it. The session's search_path must be
// pg_catalog.
func Drift(ctx context.Context, conn *pgx.Conn, t Target) ([]string, error) {
	const installer = `(select relowner from pg_class where oid = to_regclass({'checkpoints'}))`
	steps, err := t.stepsToRun(ctx, conn, installer)
	if err != nil {
		return nil, err
	}
	found, err := findApplying(ctx, conn, steps)
	return slices.Compact(found), err
}
