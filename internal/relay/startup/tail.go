package startup

import (
	"context"
	"fmt"
	"slices"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/sink/window"
)

// This file records the messages after the checkpoint if there is no slot to match them with.

// tailPart is how many messages are read from the stream, and recorded in one statement.
const tailPart = 8192

// recordTail marks the rows of all messages after the checkpoint as published, and returns the checkpoint at the stream's end. The
// stored sequence moves along, so that a restart continues from there. The position in WAL stays, since these events'
// positions are unknown without the slot.
func (r rowRecorder) recordTail(ctx context.Context, cp record.Checkpoint, l lineage) (record.Checkpoint, error) {
	e := r.conns
	// A relay may have run after this checkpoint's clean stop, and its messages may still arrive.
	mayHaveRunSince := l.hasFailedOver()
	for cp.Sequence < e.Stream.Last {
		tail, err := e.Client.Tail(ctx, e.Stream, cp.Sequence, tailPart)
		if err != nil {
			return cp, err
		}
		if err := markUndone(tail, e.System, r.origin); err != nil {
			return cp, err
		}
		if err := l.recordUndone(ctx, e, tail); err != nil {
			return cp, err
		}
		without, err := r.recordPart(ctx, &cp, tail)
		if err != nil {
			return cp, err
		}
		mayHaveRunSince = mayHaveRunSince || slices.ContainsFunc(without, l.isFromTwin)
		cp.Foreign = l.reportUnmatched(e, window.Found{Unmatched: without}, true) || cp.Foreign
		e.Report.Log.Info("checked which pending rows are already in the stream", "sequence", cp.Sequence, "last_sequence", e.Stream.Last)
	}
	if mayHaveRunSince {
		cp = recovery.WithoutCleanStop(cp)
	}
	return cp, nil
}

// recordPart does that for one part of the tail, and updates cp when it is recorded. It returns the messages
// that have no row.
func (r rowRecorder) recordPart(ctx context.Context, cp *record.Checkpoint, tail []window.Message) (without []window.Message, err error) {
	e := r.conns
	end := min(cp.Sequence+tailPart, e.Stream.Last)
	part := splitTail(*cp, tail, end)
	if part.doubtful != 0 {
		return nil, ambiguousTail(e, *cp, part.doubtful)
	}
	advance := checkpoint.Advance{Position: cp.Position, PreviousSequence: cp.Sequence, Sequence: end, MessageID: &part.lastID, Confirm: cp.Confirmed}
	without, items, err := r.findStoredRows(ctx, part.candidates)
	if err != nil {
		return nil, err
	}
	err = r.recordOrHold(ctx, items, func(outcomes checkpoint.Outcomes) (checkpoint.Recorded, error) {
		return e.DB.Store.Advance(ctx, advance, outcomes)
	})
	if err == nil {
		cp.Sequence = end
		cp.MessageID = part.lastID
	}
	return without, err
}

// tailVerdict describes messages after the checkpoint for a start that has no slot to match them with.
type tailVerdict struct {
	// candidates are the messages that can belong to rows.
	candidates []window.Message
	// lastID is the id of the message at the part's end, or empty if that is gone.
	lastID string
	// doubtful is the first sequence whose message is gone and may have been an event, or 0.
	doubtful uint64
}

// splitTail judges the messages up to the sequence end. One that is gone may have been an event that was stored and not recorded.
// After a clean stop there was no such event, so it was somebody else's.
func splitTail(cp record.Checkpoint, tail []window.Message, end uint64) (verdict tailVerdict) {
	for _, m := range tail {
		switch {
		case m.Gone && !recovery.StoppedCleanly(cp):
			return tailVerdict{doubtful: m.Sequence}
		case m.Gone:
			continue
		case m.Other == "":
			verdict.candidates = append(verdict.candidates, m)
		}
		if m.Sequence == end {
			verdict.lastID = m.ID
		}
	}
	return verdict
}

// ambiguousTail returns the operator's choice if a message is gone that may have been an event: without the
// slot, nothing shows which one it was.
func ambiguousTail(e *endpoints.Conns, cp record.Checkpoint, sequence uint64) error {
	return &fault.Error{What: fmt.Sprintf("message %d of stream %s, after the checkpoint at %d, is gone, and so is the slot that it could be matched with: it isn't known which events are stored",
		sequence, e.Stream.Name, cp.Sequence),
		Remedy: "run `outbox-relay adopt --stream-end`: the relay then publishes all pending rows, so first mark those that you know were delivered"}
}
