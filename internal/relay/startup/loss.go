package startup

import (
	"cmp"
	"context"
	"time"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/seqset"
	"outbox-relay/internal/event"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay/audit"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/sink"
)

// This file finds the recent messages that the stream has lost, and begins their refill. A start that begins a refill ends there, so
// that the next one finds the checkpoint and the stream in agreement.
//
// A refill can begin only when the stream has no unrecorded event. If it has some, a session records them first, and sends nothing.

// loss is the result of findLoss.
type loss struct {
	// reading is the zero value if NATS hasn't answered in time.
	reading sink.MissingSequences
	verdict recovery.Verdict
	// restoredUpTo is the value of record.Recent.RestoredUpTo on which the verdict rests.
	restoredUpTo uint64
}

func (l loss) isEmpty() bool { return l.verdict.Lost.IsEmpty() }

// finishedReading returns the reading, unless the session must repeat the loss check with samples.
func (l loss) finishedReading() sink.MissingSequences {
	if l.verdict.NeedsSamples {
		return sink.MissingSequences{}
	}
	return l.reading
}

// withoutLostEnd returns the stream as if it ended before the lost messages at its end. Matching must not take those for consumed
// events, or for another publisher's messages.
func (l loss) withoutLostEnd(stream sink.Stream, cp record.Checkpoint) sink.Stream {
	if end := l.verdict.Lost.LastRange(); end.Last >= stream.Last && !l.isEmpty() {
		stream.Last = min(stream.Last, max(end.First-1, cp.Sequence))
	}
	return stream
}

// findLoss compares the list of recent messages with the stream. If the stream has gone back, it begins the refill, and returns
// errclass.ErrRefillDue.
func findLoss(ctx context.Context, e *endpoints.Conns, past *Past, plan recovery.Plan, cp record.Checkpoint, timer *inspectionTimer) (loss, error) {
	if usesAnyStream(e) {
		return loss{}, nil
	}
	recent, err := e.DB.Store.ReadRecent(ctx, e.Client.MaxAge(), e.Client.TimeAway())
	if err != nil {
		return loss{}, err
	}
	l := loss{restoredUpTo: recent.RestoredUpTo}
	// Until the server's id is recorded, a purge can't be told from a restart's loss. An empty stream is quick to read.
	needsServerID := recent.Server == "" && e.Stream.Last == 0
	if plan.Rewind != nil || past.HasSeenLoss || needsServerID {
		past.HasSeenLoss = false
		l.reading, err = readMissing(ctx, e, recent, cp)
	} else {
		// The session's own loss check follows, so a reading that fails here is no error.
		_ = timer.limit(ctx, e, func(ctx context.Context) (err error) {
			l.reading, err = readMissing(ctx, e, recent, cp)
			return err
		})
	}
	if err != nil || l.reading.IsZero() {
		return loss{}, err
	}
	l.verdict = judgeMissing(recent, l.reading, plan, cp)
	if err := newAuditor(e, cp).ReportUnexplained(ctx, l.verdict); err != nil {
		return loss{}, err
	}
	if plan.Rewind == nil && l.isEmpty() {
		return l, e.DB.Store.RecordLossCheck(ctx, recent, checkpoint.LossCheck{Server: l.verdict.Server, Deleted: l.verdict.Deleted})
	}
	if err := awaitCopiesBeforeRefill(ctx, e, recent, l.reading, cp); err != nil || plan.Rewind == nil {
		return l, err
	}
	return l, beginRefill(ctx, e, cp, l.verdict, plan.Rewind.Sequence)
}

// readMissing reads which messages the stream lacks. A server may notice a damaged file only when somebody reads from it, so the
// checkpoint's message is also read after a restart.
func readMissing(ctx context.Context, e *endpoints.Conns, recent record.Recent, cp record.Checkpoint) (sink.MissingSequences, error) {
	reading, err := e.Client.ReadMissing(ctx, sink.MissingSequences{})
	stream := &reading.Stream
	seemsPresent := cp.Sequence <= stream.Info.State.LastSeq && !stream.Front.Union(stream.Holes).Union(stream.Removable).Has(cp.Sequence)
	if err != nil || !seemsPresent || reading.Process == recent.Server || !recent.Watched().Has(cp.Sequence) {
		return reading, err
	}
	hole, err := e.Client.View().FindMissingRun(ctx, cp.Sequence)
	if err != nil {
		return sink.MissingSequences{}, err
	}
	stream.Holes = stream.Holes.Union(hole)
	return reading, nil
}

// judgeMissing judges the messages after the checkpoint, too, if they can all be the last session's. Otherwise matching decides about them.
func judgeMissing(recent record.Recent, reading sink.MissingSequences, plan recovery.Plan, cp record.Checkpoint) recovery.Verdict {
	missing := audit.DescribeMissing(recent, reading)
	missing.MayHaveRestarted = true
	if last := reading.Stream.Info.State.LastSeq; last <= cp.Sequence+uint64(cp.Bound) && plan.Left == 0 {
		missing.UnrecordedUpTo = last
	}
	return missing.Judge()
}

// awaitCopiesBeforeRefill waits while a late copy from an earlier session can still arrive. Such a copy would take one of the refill's
// sequences, and its event would be stored twice. After a wait, the error is errclass.ErrRefillDue: the stream must be read again.
func awaitCopiesBeforeRefill(ctx context.Context, e *endpoints.Conns, recent record.Recent, reading sink.MissingSequences, cp record.Checkpoint) error {
	// The earlier connections have ended with the server's process.
	if reading.Process != "" && reading.Process != recent.Server {
		e.Client.AllLanded()
	}
	left := time.Until(e.Client.Landing())
	if left <= 0 || recovery.StoppedCleanly(cp) {
		return nil
	}
	return cmp.Or(awaitLateCopies(ctx, e, left), errclass.ErrRefillDue)
}

// beginRefillAtEnd is beginRefill for a stream that has kept its sequence. If matching has shown that the database was restored, it
// only returns errclass.ErrRefillDue, so that the next start judges the missing messages again.
func beginRefillAtEnd(ctx context.Context, e *endpoints.Conns, a acquisition) error {
	recent, err := e.DB.Store.ReadRecent(ctx, 0, 0)
	if err != nil || recent.RestoredUpTo != a.loss.restoredUpTo {
		return cmp.Or(err, errclass.ErrRefillDue)
	}
	return beginRefill(ctx, e, a.checkpoint, a.loss.verdict, e.Stream.Last)
}

// beginRefill records the lost messages, moves the checkpoint to a sequence, and returns errclass.ErrRefillDue.
func beginRefill(ctx context.Context, e *endpoints.Conns, cp record.Checkpoint, verdict recovery.Verdict, sequence uint64) error {
	store := e.DB.Store
	err := store.BeginRefill(ctx, cp, checkpoint.Loss{Lost: verdict.Lost, Deleted: verdict.Deleted, Server: verdict.Server, Sequence: sequence})
	if err != nil {
		return err
	}
	lost := verdict.Lost.Union(seqset.Between(sequence+1, cp.Sequence))
	e.Report.Metrics.Stream.Forgotten.Inc()
	e.Report.Log.Error("the broker forgot messages that it had acknowledged", "stream", cp.Stream, "messages", lost.Count(),
		"from_sequence", lost[0].First, "to_sequence", lost.LastRange().Last, "remedy", "none needed: the relay sends their events again, before any new one")
	return errclass.ErrRefillDue
}

// rewindPage is how many listed messages findRewind reads at a time.
const rewindPage = 256

// findRewind returns how far a stream that has lost its end agrees with the list of recent messages. It returns nil unless a
// refill can replace the rest: the list must cover all of it, and if any of those events is newly lost, it needs rows.
func findRewind(ctx context.Context, e *endpoints.Conns, stream sink.Stream, cp record.Checkpoint) (*recovery.Rewind, error) {
	store := e.DB.Store
	recent, err := store.ReadRecent(ctx, 0, 0)
	if err != nil {
		return nil, err
	}
	rewind, err := findLastSurvivor(ctx, e, stream.Name, min(stream.Last, cp.Sequence))
	lost := seqset.Between(rewind.Sequence+1, cp.Sequence)
	if err != nil || lost.IsEmpty() || !lost.Minus(recent.Listed).IsEmpty() {
		return nil, err
	}
	// Other messages have taken every listed sequence that was checked, so the loss may begin before the list does.
	if !rewind.IsVerified && rewind.Sequence < min(stream.Last, cp.Sequence) && rewind.Sequence > 0 && !recent.Listed.Has(rewind.Sequence) {
		return nil, nil
	}
	// An earlier cut has emptied all these sequences, and the relay has already arranged to send their events again.
	if lost.Minus(recent.Lost).IsEmpty() {
		return &rewind, nil
	}
	if hasRows, err := mayHaveRowsToSend(ctx, e, cp, rewind.Sequence); err != nil || !hasRows {
		return nil, err
	}
	return &rewind, nil
}

// mayHaveRowsToSend reports whether a message after the sequence was made from a row, and some row is left that can take its place.
// It only foresees the usual case, in which a cleanup has deleted all rows. The refill itself stops if it finds none that it can send.
func mayHaveRowsToSend(ctx context.Context, e *endpoints.Conns, cp record.Checkpoint, after uint64) (bool, error) {
	// The rows of an unfinished refill aren't in the list of recent messages.
	if checkpoint.IsRefilling(cp) {
		return true, nil
	}
	ids, err := e.DB.Store.ListRecentIDsAfter(ctx, after, record.RefillPage)
	// With several tables, an id may still have its table's former name.
	if err != nil || len(ids) == 0 || e.DB.Table.Several() {
		return len(ids) > 0, err
	}
	stored, err := e.DB.Store.ListRecent(ctx, after, record.RefillPage)
	if err != nil {
		return false, err
	}
	for _, m := range stored {
		ids = append(ids, m.ID)
	}
	rows, unread := e.DB.Table.RowStates(ctx, e.DB.SQL, ids)
	return len(rows) > 0 || unread != nil, nil
}

// findLastSurvivor goes back from a sequence while other messages have taken the places of listed ones. Another publisher can
// have used the sequences that the stream gave again. A message that is gone proves nothing, and ends the search.
func findLastSurvivor(ctx context.Context, e *endpoints.Conns, stream string, from uint64) (recovery.Rewind, error) {
	rewind := recovery.Rewind{Sequence: from}
	for {
		listed, err := e.DB.Store.ListRecent(ctx, rewind.Sequence, rewindPage)
		if err != nil || len(listed) == 0 {
			return rewind, err
		}
		for _, m := range listed {
			id, err := e.Client.MessageID(ctx, stream, m.Sequence)
			if sink.Gone(err) {
				return rewind, nil
			}
			rewind.IsVerified = err == nil && isListedMessage(id, m)
			if err != nil || rewind.IsVerified {
				return rewind, err
			}
			rewind.Sequence = m.Sequence - 1
		}
	}
}

// isListedMessage reports whether a message in the stream has the id of a listed one. The table's name in the ids may differ: a
// rename changes it only in the list.
func isListedMessage(messageID string, listed record.Message) bool {
	table, id := event.CutTable(messageID)
	listedTable, listedID := event.CutTable(event.MessageID(listed.ID, listed.Run))
	return id == listedID && (table == "") == (listedTable == "")
}
