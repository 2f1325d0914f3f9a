package startup

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/recovery/restore"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/sink/window"
)

// This file finds and records undone events: those that were published, and that a failover or restore has taken from the database.
// Package restore decides which those are.

// findUndone looks up the rows of these messages, and returns the events that are undone or that can't be verified. Call it before marking
// rows as published, since marking may delete the rows.
func (l lineage) findUndone(ctx context.Context, e *endpoints.Conns, messages []window.Message) (restore.Findings, error) {
	suspects := l.ListSuspects(messages)
	if len(suspects) == 0 {
		return restore.Findings{}, nil
	}
	checkpointMessage := window.Message{ID: l.Checkpoint.MessageID}
	d := newDiagnosis(e)
	rows, err := d.lookUpRows(ctx, listRowIDs(e, append(suspects, checkpointMessage)), l.Origin)
	if err != nil {
		return restore.Findings{}, err
	}
	// Use the last recorded event as a sample. If even that event has no row, then something deletes rows regularly, and a missing row is
	// no sign of a loss.
	_, hasRow := rows.Found[checkpointMessage.ID]
	l.HasRowForEachEvent = hasRow && !l.hasEmitted && !e.DB.Table.Columns.FollowsRows && !e.DB.Tables.Change().Messages
	if consumed := restore.CountGone(suspects); consumed > 0 && l.HasRowForEachEvent {
		rows.Pending, err = d.countPending(ctx, consumed, l.findRestartTime(ctx, e))
	}
	return l.FindUndone(messages, rows), err
}

// findRestartTime returns when Postgres started or was promoted, if no relay has run since. Otherwise it returns the zero time.
// No relay can have published a row that was created after that time.
func (l lineage) findRestartTime(ctx context.Context, e *endpoints.Conns) time.Time {
	if !l.HasRestarted && l.Timeline == l.Checkpoint.Timeline {
		return time.Time{}
	}
	// A promoted server keeps the time of the last commit that it has replayed.
	last, err := postgres.Value[time.Time](ctx, e.DB.SQL, `select greatest(pg_catalog.pg_postmaster_start_time(), pg_catalog.pg_last_xact_replay_timestamp())`)
	if err != nil || last.Before(l.Checkpoint.UpdatedAt) {
		return time.Time{}
	}
	return last
}

// countPending counts the pending rows of all tables, up to a limit. It leaves out those that are known to be newer than createdUpTo. The
// result is nil if a table can't be read. It is also nil during a replay or retry, whose messages belong to rows that aren't pending.
func (d diagnosis) countPending(ctx context.Context, limit int, createdUpTo time.Time) (*int, error) {
	db := d.conns.DB
	batch, err := db.Store.Batch(ctx)
	if err != nil || len(batch.Left()) > 0 {
		return nil, err
	}
	total := 0
	for _, table := range db.Table.All() {
		isRead, err := d.read(ctx, table, func() error {
			count, err := inspect.CountPending(ctx, db.SQL, table, limit, createdUpTo)
			total += count
			return err
		})
		if !isRead {
			return nil, err
		}
	}
	return &total, nil
}

// lookUpRows reads the rows with these ids. If Postgres refuses to read a table, it goes on with the other tables.
func (d diagnosis) lookUpRows(ctx context.Context, ids []string, origin string) (restore.Rows, error) {
	rows := restore.Rows{Found: map[string]window.Evidence{}, Unreadable: map[string]bool{}}
	for _, part := range d.conns.DB.Table.Parts(ids) {
		isRead, err := d.read(ctx, part.Table, func() error { return visitRowsOfPart(ctx, d.conns.DB, part, collectEvidence(rows.Found, origin)) })
		if err != nil {
			return rows, err
		}
		if isRead {
			continue
		}
		for _, id := range part.IDs {
			rows.Unreadable[part.Known(id)] = true
		}
	}
	return rows, nil
}

// listRowIDs returns the ids that the rows of these messages can have.
func listRowIDs(e *endpoints.Conns, messages []window.Message) (ids []string) {
	for _, m := range messages {
		if m.ID != "" && e.DB.CanBeID(m.ID) {
			ids = append(ids, restore.ListRowIDs(m)...)
		}
	}
	return ids
}

// recordUndone finds the undone events among the messages, and those that can't be verified. It logs all their ids, and stores the first
// few in the checkpoint for the status command.
func (l lineage) recordUndone(ctx context.Context, e *endpoints.Conns, messages []window.Message) error {
	found, err := l.findUndone(ctx, e, messages)
	if err != nil || len(found.Undone)+len(found.Unchecked) == 0 {
		return err
	}
	facts, err := provenance.Read(ctx, e.DB.SQL, e.DB.Table)
	if err != nil {
		return err
	}
	e.Report.Metrics.Stream.Phantoms.Add(float64(countMessages(found.Undone)))
	for some := range slices.Chunk(dropGone(found.Undone), idsPerLogLine) {
		e.Report.Log.Error("stream contains events from transactions lost in a failover or restore",
			"messages", len(some), "first_sequence", some[0].Sequence, "last_sequence", some[len(some)-1].Sequence, "ids", listMessageIDs(some),
			"remedy", "these events may be undone: check each, and see docs/restoring.md#undone-events; for failovers, set synchronized_standby_slots")
	}
	for some := range slices.Chunk(dropGone(found.Unchecked), idsPerLogLine) {
		e.Report.Log.Warn("these published events couldn't be checked against the database",
			"messages", len(some), "first_sequence", some[0].Sequence, "last_sequence", some[len(some)-1].Sequence, "ids", listMessageIDs(some),
			"remedy", problem.RestoreUnchecked.Remedy)
	}
	for kind, messages := range map[provenance.GapKind][]window.Message{provenance.PhantomEvents: found.Undone, provenance.UncheckedEvents: found.Unchecked} {
		if len(messages) == 0 {
			continue
		}
		if _, err := facts.NoteIncident(ctx, kind, listMessageIDs(messages)...); err != nil {
			return err
		}
	}
	return cmp.Or(e.DB.Store.NoteRestored(ctx), facts.NoteUndoneUntil(ctx, e.Stream.Last))
}

const idsPerLogLine = 100

// dropGone returns the messages that are neither consumed nor expired. Only those have an id.
func dropGone(messages []window.Message) []window.Message {
	return slices.DeleteFunc(slices.Clone(messages), isGone)
}

func listMessageIDs(messages []window.Message) (ids []string) {
	for _, m := range messages {
		ids = append(ids, m.ID)
	}
	return ids
}

func countMessages(messages []window.Message) (count int) {
	for _, m := range messages {
		count += 1 + m.Before
	}
	return count
}

// comparedWithSlot returns the lineage for judging messages that match no event of the slot.
func (l lineage) comparedWithSlot(change tableset.Change) lineage {
	if l.hasMissed || change.Events || change.Messages {
		l.Slot = restore.NotComparable
	} else {
		l.Slot = restore.NotInSlot
	}
	return l
}

// explainsLeftOver reports whether a failover or restore can explain the messages that match no event. It judges consumed ones as
// recordLeftOver does, so that none is reported both as undone and as another publisher's.
func (l lineage) explainsLeftOver(found window.Found, change tableset.Change) bool {
	return l.MayHaveGoneBack(found.Unmatched) || found.Lost > 0 && l.comparedWithSlot(change).HasGoneBack([]window.Message{{Gone: true}})
}

// recordLeftOver looks for undone events among the messages that match no event of the slot, and records them. matchErr is the error of
// that matching, or nil.
func (l lineage) recordLeftOver(ctx context.Context, e *endpoints.Conns, found window.Found, matchErr error) error {
	l = l.comparedWithSlot(e.DB.Tables.Change())
	consumed := found.Lost
	// The stream has had more messages than the slot has events, and no other publisher is known. So the database may have lost the extra
	// events.
	if ambiguous, ok := errors.AsType[*window.AmbiguousError](matchErr); ok && l.Slot == restore.NotInSlot && !l.Checkpoint.Foreign {
		consumed += int(ambiguous.Last-ambiguous.First) + 1
	}
	messages := found.Unmatched
	if consumed > 0 {
		// Add one placeholder for all consumed messages, since there can be millions of them.
		messages = append(slices.Clip(messages), window.Message{Gone: true, Before: consumed - 1})
	}
	return l.recordUndone(ctx, e, messages)
}
