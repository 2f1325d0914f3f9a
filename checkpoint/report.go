package checkpoint

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// BatchState is the progress of the batch that is being published from the table, or was last.
type BatchState struct {
	Kind       record.Source
	Run        string        // name of a replay; otherwise empty
	Rows       int           // how many it has
	Done       int           // how many of them are recorded
	Commit     pglogrepl.LSN // commit LSN of the batch's end
	RecordedAt time.Time     // when it was announced
}

// Progress is how far a relay has come, for the commands that show it or wait for it.
type Progress struct {
	At         time.Time          // when it was read, by Postgres's clock
	Checkpoint *record.Checkpoint // of any format; nil: there is none
	Batch      *BatchState        // nil: there is none
	Waiting    int                // outcomes that wait for their rows
	Refused    int                // those of them that Postgres has refused to write
	Refusal    string             // an example: the id, and why
	Kept       int                // parked events whose row is gone
}

// maxLeftovers bounds the counts of leftovers, so that reading them stays cheap.
const maxLeftovers = 10_000

// Progress reads how far the relay has come.
func (s *Store) Progress(ctx context.Context) (p Progress, err error) {
	err = s.row(ctx, `select now(),
		(select count(*) from (select from {leftovers} where slot = $1 and waiting limit $2) l),
		(select count(*) from (select from {leftovers} where slot = $1 and waiting and refused is not null limit $2) l),
		coalesce((select left(id, $3) || ': ' || left(refused, $4) from {leftovers} where slot = $1 and waiting and refused is not null limit 1), ''),
		(select count(*) from (select from {leftovers} where slot = $1 and not waiting limit $2) l)`, s.table.Slot, maxLeftovers, quote.MaxValue, quote.MaxReason).
		Scan(&p.At, &p.Waiting, &p.Refused, &p.Refusal, &p.Kept)
	if err != nil {
		return p, fmt.Errorf("count the leftovers of slot %s: %w", s.table.Slot, err)
	}
	p.Refusal = quote.CutReason(p.Refusal)
	switch c, err := s.read(ctx); {
	case err == nil:
		p.Checkpoint = &c
	case !errors.Is(err, pgx.ErrNoRows):
		return p, s.explain("read", err)
	}
	var b BatchState
	var commit string
	err = s.row(ctx, `select kind, coalesce(run, ''), cardinality(ids), done, commit_lsn::text, recorded_at from {batches} where slot = $1`, s.table.Slot).
		Scan(&b.Kind, &b.Run, &b.Rows, &b.Done, &commit, &b.RecordedAt)
	if errors.Is(err, pgx.ErrNoRows) {
		return p, nil
	}
	if err == nil {
		b.Commit, err = postgres.ParseLSN(commit)
	}
	p.Batch = &b
	return p, s.explain("read the batch of the", err)
}

// Age returns how long ago the checkpoint was last written, by Postgres's clock. It is negative if there is
// no checkpoint.
func (s *Store) Age(ctx context.Context) (time.Duration, error) {
	var seconds float64
	err := s.row(ctx, `select coalesce((select extract(epoch from greatest(now() - updated_at, '0'))
		from {checkpoints}`+postgres.WhereSlot("$1")+`), -1)::float8`,
		s.table.Slot).Scan(&seconds)
	return time.Duration(seconds * float64(time.Second)), s.explain("read the age of the", err)
}

// Passed reports whether the relay is done with a request of this run. Either its batch is done, or
// everything that committed before the request's end is. Since a batch begins only when everything before
// it is done, a later batch proves it, too.
func (p Progress) Passed(run string, asked outbox.Asked) bool {
	c, b := p.Checkpoint, p.Batch
	return c != nil && max(c.Position.Commit, c.Confirmed) >= asked.End ||
		b != nil && (b.Commit >= asked.End || b.Run == run && b.Done == b.Rows && b.Commit >= asked.Start)
}

// MovedSince reports whether the relay has recorded anything since q was read.
func (p Progress) MovedSince(q Progress) bool {
	return !same(p.Checkpoint, q.Checkpoint) || !same(p.Batch, q.Batch)
}

func same[T comparable](a, b *T) bool { return a == b || a != nil && b != nil && *a == *b }
