package checkpoint

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"
)

// The backlog is the list of the rows that a backfill publishes: their ids, in the order
// in which they go out, in parts. It is written in one reading of the table, in which
// they are pending; from then on no snapshot has to be held for as long as publishing
// them takes, and a crash loses nothing of it. A part says how many of its ids have been
// announced as a batch.

// BacklogPart is a part of the backlog's list, or the rest of one.
type BacklogPart struct {
	Number int      // the first part has 1
	IDs    []string // in the order in which their rows are published
}

// BeginBacklog deletes the list of an earlier backfill. The new one counts only after EndBacklog.
func (s *Store) BeginBacklog(ctx context.Context) error {
	return s.change(ctx, "begin the backlog of the", `backlog_end = null`,
		`, older as (delete from {backlog} b using changed where b.slot = changed.slot)`, pgx.NamedArgs{})
}

// AddBacklog adds a part to the list.
func (s *Store) AddBacklog(ctx context.Context, p BacklogPart) error {
	return s.change(ctx, "add to the backlog of the", `backlog_end = null`,
		`, added as (insert into {backlog} (slot, part, ids, rows) select slot, @part, @ids::text[], cardinality(@ids::text[]) from changed)`,
		pgx.NamedArgs{"part": p.Number, "ids": p.IDs})
}

// EndBacklog records that the list is complete, with this number of rows.
func (s *Store) EndBacklog(ctx context.Context, rows int) error {
	return s.change(ctx, "end the backlog of the", `backlog_end = backfilled + @rows::bigint + `+announced, ``, pgx.NamedArgs{"rows": rows})
}

// BacklogLeft returns how many rows of the list are still to be announced. listed is false if there is no complete list.
func (s *Store) BacklogLeft(ctx context.Context) (rows int, listed bool, err error) {
	err = s.row(ctx, `select (select coalesce(sum(rows - taken), 0)::bigint from {backlog} where slot = $1), backlog_end is not null as is_listed
		from {checkpoints} where slot = $1`, s.table.Slot).Scan(&rows, &listed)
	return rows, listed, s.explain("read the backlog of the", err)
}

// announced is how many rows of a backfill are announced and not done.
const announced = `(select coalesce(sum(cardinality(ids) - done), 0) from {batches} where slot = @slot and kind = 'backfill')`

// NextBacklog returns the ids of the list that come next: what is left of its first part that isn't
// completely announced. Without ids, the whole list is.
func (s *Store) NextBacklog(ctx context.Context) (BacklogPart, error) {
	var p BacklogPart
	err := s.row(ctx, `select part, ids[taken + 1:] from {backlog} where slot = $1 and taken < rows order by part limit 1`, s.table.Slot).
		Scan(&p.Number, &p.IDs)
	if errors.Is(err, pgx.ErrNoRows) {
		return p, nil
	}
	return p, s.explain("read the backlog of the", err)
}

// taking returns the part of an announcement that takes the batch from the backlog's list; empty: the batch
// isn't from there.
func (s *Store) taking(part int) string {
	if part == 0 {
		return ""
	}
	return `, taken as (update {backlog} b set taken = taken + cardinality(@ids::text[]) from changed where b.slot = changed.slot and b.part = @part),
		through as (delete from {backlog} b using changed where b.slot = changed.slot and b.part < @part)`
}
