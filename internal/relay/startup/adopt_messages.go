package startup

import (
	"context"
	"slices"
	"time"

	"outbox-relay/internal/outbox"
	"outbox-relay/internal/recovery/adoption"
	"outbox-relay/sink/window"
)

// This file has the facts of an adoption that come from the stream's messages.

// recentMessages is how many messages up to the checkpoint an adoption compares with the rows.
const recentMessages = 1000

// readMessages reads all messages after the checkpoint, and a sample of those before it.
func (a *Adoption) readMessages(ctx context.Context) error {
	if a.Facts.Checkpoint == nil {
		return nil
	}
	e := a.conns
	found := &a.found
	var usedIDs idUsage
	found.Database.MayBeSetBack = a.earlier.MayBeSetBack || a.lineage.mayBeRestored() || a.lineage.MayHaveGoneBack(nil) || a.Move.Owner
	found.Stream.HasUnknownIDs = a.earlier.HasUnknownIDs
	err := a.visitLaterMessages(ctx, func(messages []window.Message) error {
		if i := slices.IndexFunc(messages, isGone); i >= 0 && found.Stream.FirstGone == 0 {
			found.Stream.FirstGone = messages[i].Sequence
		}
		found.Database.MayBeSetBack = found.Database.MayBeSetBack || a.lineage.HasGoneBack(messages)
		usedIDs.add(e.DB.Table, listRowIDs(e, messages))
		verdicts, err := a.lineage.findUndone(ctx, e, messages)
		found.Stream.Undone += countMessages(verdicts.Undone)
		found.Stream.Unchecked += countMessages(verdicts.Unchecked)
		return err
	})
	if err != nil || !found.Database.MayBeSetBack && !a.Move.Stream {
		return err
	}
	recent, err := a.readRecentMessages(ctx)
	if err != nil {
		return err
	}
	ids := listRowIDs(e, recent)
	usedIDs.add(e.DB.Table, ids)
	_, err = newDiagnosis(e).read(ctx, e.DB.Table, func() (err error) {
		found.Database.HasNewIDs, err = a.suspectsNewIDs(ctx, ids)
		return err
	})
	if err != nil {
		return err
	}
	if found.Database.Counters, err = a.readCounters(ctx, usedIDs); err != nil {
		return err
	}
	return a.readLastOrigin(ctx)
}

func isGone(m window.Message) bool { return m.Gone }

// visitLaterMessages passes the messages after the checkpoint to visit, in parts.
func (a *Adoption) visitLaterMessages(ctx context.Context, visit func([]window.Message) error) error {
	e := a.conns
	for after := a.Facts.Checkpoint.Sequence; a.comparesMessages() && after < e.Stream.Last; after += tailPart {
		messages, err := e.Client.Tail(ctx, e.Stream, after, tailPart)
		if err != nil {
			return err
		}
		if a.lineage.hasFailedOver() {
			if err := markUndone(messages, e.System, a.lineage.Origin); err != nil {
				return err
			}
		}
		if err := visit(messages); err != nil {
			return err
		}
	}
	return nil
}

// readRecentMessages returns the last messages up to the checkpoint, or up to the end of a shorter stream.
func (a *Adoption) readRecentMessages(ctx context.Context) ([]window.Message, error) {
	return a.readMessagesUpTo(ctx, min(a.Facts.Checkpoint.Sequence, a.conns.Stream.Last))
}

func (a *Adoption) readMessagesUpTo(ctx context.Context, last uint64) ([]window.Message, error) {
	if last == 0 || !a.comparesMessages() {
		return nil, nil
	}
	count := min(last, recentMessages)
	return a.conns.Client.Tail(ctx, a.conns.Stream, last-count, int(count))
}

// readLastOrigin finds out whose outbox the stream's last event comes from.
func (a *Adoption) readLastOrigin(ctx context.Context) error {
	if !a.comparesMessages() || a.conns.Stream.Last == 0 {
		return nil
	}
	last, err := a.conns.Client.LastWithOrigin(ctx, a.conns.Stream)
	switch {
	case last == nil:
	case last.Origin == a.lineage.Origin, last.Origin == a.configured.Stream.Origin():
		a.found.Stream.LastOrigin = adoption.OurOrigin
	default:
		a.found.Stream.LastOrigin = adoption.ForeignOrigin
	}
	return err
}

// suspectsNewIDs reports whether copying the database seems to have given the rows new ids, so that the relay would publish them all
// again. It suspects that if all rows are pending, and none has one of the ids of recent messages.
func (a *Adoption) suspectsNewIDs(ctx context.Context, ids []string) (bool, error) {
	db := a.conns.DB
	hasDeletedRows := db.Table.Mode == outbox.Delete || a.retention > 0 && time.Since(a.Facts.Checkpoint.UpdatedAt) > a.retention
	if !a.Move.Rows || hasDeletedRows || len(ids) == 0 {
		return false, nil
	}
	if without, err := db.Table.WithoutRow(ctx, db.SQL, ids); err != nil || len(without) < len(ids) {
		return false, err
	}
	if hasOutcome, err := db.Table.HasOutcome(ctx, db.SQL); err != nil || hasOutcome {
		return false, err
	}
	return db.Table.HasPending(ctx, db.SQL)
}

// findLastSurvivor returns the sequence after which a damaged stream has lost our messages, or 0 if it has lost them all. That
// needn't be the stream's end, since other publishers may have filled the lost sequences.
func (a *Adoption) findLastSurvivor(ctx context.Context) (uint64, error) {
	s := a.conns.Stream
	lost := a.Facts.Checkpoint.Sequence
	if lost == 0 || s.First > lost {
		return 0, nil
	}
	for last := min(s.Last, lost-1); last > 0; last -= min(last, recentMessages) {
		messages, err := a.readMessagesUpTo(ctx, last)
		if err != nil {
			return 0, err
		}
		for _, m := range slices.Backward(messages) {
			if m.Other == "" && (m.Stranger == "" || m.Origin != "") {
				return m.Sequence, nil
			}
		}
	}
	return 0, nil
}
