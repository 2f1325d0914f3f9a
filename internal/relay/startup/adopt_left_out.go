package startup

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5/pgtype"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/recovery/adoption"
	"outbox-relay/internal/recovery/restore"
)

// This file looks for the rows that a move leaves unpublished, because neither the old slot nor the new one delivers them.

// recordLeftOutRows looks for rows that the old relay hasn't published. If it finds some, it asks the relay's next start for a backfill.
// With OUTBOX_AFTER_PUBLISH=keep no backfill is possible, so it records a gap instead.
func (a *Adoption) recordLeftOutRows(ctx context.Context) error {
	recorded, err := provenance.Read(ctx, a.conns.DB.SQL, a.conns.DB.Table)
	if err != nil {
		return err
	}
	published, err := a.listLastPublished(ctx)
	if err != nil {
		return err
	}
	worst := restore.Intact
	var unchecked []string
	for _, table := range a.conns.DB.Tables.Usable().All() {
		rows, err := a.readPendingRows(ctx, recorded, table, published[table.String()])
		if err != nil {
			return err
		}
		verdict := rows.Judge()
		worst = max(worst, verdict)
		willBackfill := a.Facts.Outbox.Backfill && !rows.StaysPending && !rows.SkipsBackfill
		if verdict == restore.Unchecked && !willBackfill {
			unchecked = append(unchecked, table.String())
		}
	}
	switch {
	case worst == restore.Lost && a.Facts.Outbox.Keep:
		return recorded.NoteMissed(ctx)
	case worst != restore.Unchecked:
		return recorded.NoteBackfillOrdered(ctx, worst == restore.Lost)
	case len(unchecked) > 0:
		_, err = recorded.NoteIncident(ctx, provenance.UncheckedRows, unchecked...)
	}
	return err
}

// readPendingRows describes the pending rows of one table. The argument "published" lists the ids that were last published from that
// table.
func (a *Adoption) readPendingRows(ctx context.Context, recorded *provenance.Record, table outbox.Table, published []string) (restore.PendingRows, error) {
	conn := a.conns.DB.SQL
	rows := restore.PendingRows{StaysPending: a.Facts.Outbox.Keep}
	since := provenance.Moment{At: a.Facts.Checkpoint.UpdatedAt}
	if known := recorded.Find(table); known != nil && known.LeftOut && !rows.StaysPending {
		rows.SkipsBackfill = true
		since = known.Since
	}
	if !rows.StaysPending && !rows.SkipsBackfill {
		published = nil // every pending row counts, even one that was published before and is pending again
	}
	var summary inspect.PendingSummary
	var clock provenance.Clock
	isRead, err := newDiagnosis(a.conns).read(ctx, table, func() (err error) {
		if clock, err = provenance.ReadClock(ctx, conn, table, recorded.Now); err == nil {
			summary, err = inspect.SummarizePending(ctx, conn, table, published, rows.StaysPending)
		}
		return err
	})
	if !isRead {
		rows.IsUnreadable = true
		return rows, err
	}
	rows.Exist = summary.Exist
	rows.HasRowAfterPublished = toAnswer(summary.HasRowAfterPublished)
	switch order := clock.CompareTime(provenance.Micros(summary.Newest.Time), since); {
	case order == provenance.After:
		rows.HasNewRow = restore.Yes
	case order == provenance.Before && !summary.HasUndated:
		rows.HasNewRow = restore.No
	}
	return rows, err
}

func toAnswer(value pgtype.Bool) restore.Answer {
	switch {
	case !value.Valid:
		return restore.Unknown
	case value.Bool:
		return restore.Yes
	}
	return restore.No
}

// listLastPublished returns the ids of the last messages up to the checkpoint, by table. It stops at a message that is gone.
func (a *Adoption) listLastPublished(ctx context.Context) (map[string][]string, error) {
	if a.found.Stream.Content != adoption.Whole {
		return nil, nil
	}
	recent, err := a.readRecentMessages(ctx)
	var ids []string
	for _, m := range slices.Backward(recent) {
		if m.Gone {
			break
		}
		if a.lineage.HasSent(m) && a.conns.DB.CanBeID(m.ID) {
			ids = append(ids, m.ID)
		}
	}
	byTable := map[string][]string{}
	for _, part := range a.conns.DB.Table.Parts(ids) {
		byTable[part.Table.String()] = append(byTable[part.Table.String()], part.IDs...)
	}
	return byTable, err
}
