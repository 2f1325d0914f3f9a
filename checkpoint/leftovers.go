package checkpoint

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
)

// Leftover is an outcome that waits to be written to its row, because the application holds the row locked
// or Postgres refuses to change it.
type Leftover struct {
	ID, Outcome, Reason string // Outcome is published or failed, and Reason why it failed
	Refused             bool   // Postgres refused the write less than refusalPause ago
	Version             string // of the row that it is for, in the stored form; empty: any
}

// refusalPause is how long a row is left alone after Postgres has refused to change it.
const refusalPause = time.Minute

// NextLeftovers returns the outcomes that wait, in the order of their ids, behind the id after. There are
// at most limit, and no more than one statement should write. last says that there are no more.
func (s *Store) NextLeftovers(ctx context.Context, after string, limit int) (next []Leftover, last bool, err error) {
	version := "''"
	if s.table.Mapping().ChecksVersions() {
		version = "coalesce(version, '')"
	}
	rows, _ := s.conn.Query(ctx, s.sql(`select id, outcome, coalesce(reason, ''), coalesce(refused_at > now() - $4::interval, false), `+version+` from {leftovers}
		where slot = $1 and id > $2 and waiting order by id limit $3`), s.table.Slot, after, limit, refusalPause)
	next, err = pgx.CollectRows(rows, pgx.RowToStructByPos[Leftover])
	if err != nil {
		return nil, false, fmt.Errorf("read the leftovers of slot %s: %w", s.table.Slot, err)
	}
	ids := make([]string, len(next))
	for i, l := range next {
		ids[i] = l.ID
	}
	near := s.table.Reach(ids)
	return next[:near], near == len(next) && len(next) < limit, nil
}

// StoredLeftovers returns those of the ids whose events are stored, although their rows don't say so yet.
func (s *Store) StoredLeftovers(ctx context.Context, ids []string) (stored []string, err error) {
	rows, _ := s.conn.Query(ctx, s.sql(`select id from {leftovers} where slot = $1 and id = any ($2::text[]) and outcome = 'published' and waiting`), s.table.Slot, ids)
	stored, err = pgx.CollectRows(rows, pgx.RowTo[string])
	return stored, fault.Wrap(err, "read the leftovers of slot %s", s.table.Slot)
}

// WriteLeftovers writes the outcomes whose rows are free now. done is how many no longer wait: they are
// written, the application has deleted or changed the row, or the row of a parked event is gone. unchanged
// has the ids of rows that were free and that the write didn't change.
func (s *Store) WriteLeftovers(ctx context.Context, leftovers []Leftover) (done int, unchanged []string, err error) {
	byID := make(map[string]Leftover, len(leftovers))
	ids := make([]string, len(leftovers))
	for i, l := range leftovers {
		byID[l.ID], ids[i] = l, l.ID
	}
	for _, part := range s.table.Parts(ids) {
		n, same, misplaced, err := s.writeLeftovers(ctx, part, byID)
		done, unchanged = done+n, append(unchanged, same...)
		if err == nil && len(misplaced) > 0 {
			n, same, _, err = s.writeLeftovers(ctx, outbox.Part{Table: part.Table.Anywhere(), IDs: misplaced}, byID)
			done, unchanged = done+n, append(unchanged, same...)
		}
		if err != nil {
			return done, unchanged, err
		}
	}
	return done, unchanged, nil
}

// dueWritten writes the outcomes of a list of leftovers, and deletes those that are done. advance.go
// explains the expressions that it shares with an advance.
const dueWritten = `,
	{list}_written as (select * from {list}_published union all select * from {list}_failed),
	orphans as (update {leftovers} set waiting = false where slot = @slot
		and id = any (array(select {known} from {list} where outcome = 'failed' and ({gone} or status = 'published'))) returning 1),
	settled as (delete from {leftovers} where slot = @slot
		and id = any (array(select {known} from {list}_written where done
			union all select {known} from {list} as u where not {takes:status} and (outcome, status) <> ('failed', 'published')
				or {gone} and outcome = 'published')) returning 1)`

// renewVersions keeps the leftovers from lapsing whose rows the statement has written in vain.
const renewVersions = `,
	renewed as (update {leftovers} set version = ` + afterOwnWrite + ` where slot = @slot and id = any (array(select {known} from (` + unchanged + `) as same)))`

// dueList has both outcomes.
var dueList = listKind{"(? = 'pending' or ? = 'failed' and u.outcome = 'published')", "published", dueWritten, dueCounts}

const dueCounts = `, (select count(*) from settled) + (select count(*) from orphans), array(` + unchanged + `),
	array(select id from {list} where {misplaced}), (select count(*) from {list} as u where outcome = 'published' and not {takes:status} and status <> 'changed')`

// writeLeftovers does that for the rows of one table. It also returns the table's ids of rows that are misplaced: they are
// not in the partition that their id tells.
func (s *Store) writeLeftovers(ctx context.Context, part outbox.Part, leftovers map[string]Leftover) (done int, unchanged, misplaced []string, err error) {
	table := part.Table
	var outcomes, reasons, versions []string
	for _, id := range part.IDs {
		l := leftovers[part.Known(id)]
		outcomes, reasons, versions = append(outcomes, l.Outcome), append(reasons, l.Reason), append(versions, l.Version)
	}
	q := s.begin(stay, pgx.NamedArgs{})
	if s.table.Several() {
		q.rows = table.String()
	}
	due := table.NewList(q.args, "due", part.IDs)
	due.Add("outcome", outcomes)
	due.Add("reason", reasons)
	due.Add("version", versions)
	m := table.Mapping()
	writes := m.Publish("due_published", listedRows(due, "free and outcome = 'published'")) + ", " +
		m.Fail("due_failed", listedRows(due, "free and outcome = 'failed'"), listedObject(due, "reason"), listedObject(due, "version"))
	q.add(due, dueList, writes, &done, &unchanged, &misplaced, &q.markedByOthers)
	if s.table.Mapping().ChecksVersions() {
		q.text += s.sql(renewVersions, "{list}", due.Name, "{known}", table.Known("id"))
	}
	q.askForXID()
	if err = q.runClaimed(ctx); err == nil {
		s.noteWrites(q)
	}
	if !s.hasReplayLeftovers {
		s.markedByOthers += q.markedByOthers
	}
	for i, id := range unchanged {
		unchanged[i] = part.Known(id)
	}
	return done, unchanged, misplaced, err
}

// NoteRefused records why Postgres doesn't change these rows. Their outcomes keep waiting.
func (s *Store) NoteRefused(ctx context.Context, ids []string, why string) error {
	q := s.begin(stay+`, noted as (update {leftovers} set refused = @why, refused_at = now()
		where slot = @slot and id = any (@ids::text[]) and exists (select from advanced))`, pgx.NamedArgs{"ids": ids, "why": s.storedReason(why)})
	return q.runClaimed(ctx)
}
