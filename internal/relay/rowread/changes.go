package rowread

import (
	"context"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// Changes has the versions with which events are sent whose rows have changed, by the positions of their messages.
type Changes map[event.Position]rowversion.Digest

// Span is the positions after one, up to and including another.
type Span struct{ After, Last event.Position }

// Write stores the changes under an epoch, and deletes those of a span that is recorded. It writes nothing that the
// recorder locks, so that no event waits for that.
func (c Changes) Write(ctx context.Context, conn *pgx.Conn, tables outbox.Table, epoch int64, recorded Span) error {
	var commits, versions []string
	var ordinals []uint64
	for at, version := range c {
		commits = append(commits, at.Commit.String())
		ordinals = append(ordinals, at.Ordinal)
		versions = append(versions, string(version.Append(nil)))
	}
	table := tables.Kept(postgres.ChangesTable)
	var batch pgx.Batch
	batch.Queue(`delete from `+table+` where slot = $1 and (commit_lsn, ordinal) > ($2::pg_lsn, $3::bigint) and (commit_lsn, ordinal) <= ($4::pg_lsn, $5::bigint)`,
		tables.Slot, recorded.After.Commit.String(), recorded.After.Ordinal, recorded.Last.Commit.String(), recorded.Last.Ordinal)
	var written int
	batch.Queue(`with written as (insert into `+table+` select slot, u.*
		from (select slot from `+tables.Kept(postgres.CheckpointsTable)+postgres.WhereSlot("$1", "epoch = $2")+`) as claimed,
			unnest($3::text[]::pg_lsn[], $4::bigint[], $5::text[]) as u
		on conflict (slot, commit_lsn, ordinal) do update set version = excluded.version returning 1) select count(*) from written`,
		tables.Slot, epoch, commits, ordinals, versions).QueryRow(func(row pgx.Row) error { return row.Scan(&written) })
	err := conn.SendBatch(ctx, &batch).Close()
	if err == nil && written < len(c) {
		return checkpoint.ErrSuperseded
	}
	return fault.Wrap(err, "write %s", table)
}

// ReadChanges returns the stored changes.
func ReadChanges(ctx context.Context, conn *pgx.Conn, tables outbox.Table) (Changes, error) {
	changes := Changes{}
	table := tables.Kept(postgres.ChangesTable)
	var at event.Position
	var commit, version string
	rows, _ := conn.Query(ctx, `select commit_lsn::text, ordinal, version from `+table+` where slot = $1`, tables.Slot)
	_, err := pgx.ForEachRow(rows, []any{&commit, &at.Ordinal, &version}, func() (err error) {
		at.Commit, err = postgres.ParseLSN(commit)
		changes[at] = rowversion.ParseDigest(version)
		return err
	})
	return changes, fault.Wrap(err, "read %s", table)
}
