package startup

import (
	"bytes"
	"context"
	"encoding/json"
	"maps"
	"slices"

	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/sink/window"
)

// takeoverMessages is how many of the stream's last messages the relay reads before its first backfill. It searches them for
// pending rows that a poller has already published.
const takeoverMessages = 8 * tailPart

// takesOverStream reports whether the session makes the first backfill into a stream that others have published to.
func takesOverStream(cp record.Checkpoint) bool {
	return cp.Phase == record.Backfilling && cp.Sequence > 0 && cp.MessageID == "" && cp.Backfilled == 0
}

// recordPredecessorsRows prevents duplicates when the relay replaces a poller. The poller may have sent its last rows without
// marking them as published. This function finds their messages in the stream by id and payload, and marks the rows, so that
// the first backfill skips them.
func (r rowRecorder) recordPredecessorsRows(ctx context.Context, cp record.Checkpoint) error {
	e := r.conns
	marked := 0
	for after := max(cp.Sequence-min(cp.Sequence, takeoverMessages), max(e.Stream.First, 1)-1); after < cp.Sequence; after += tailPart {
		messages, err := e.Client.Tail(ctx, e.Stream, after, int(min(tailPart, cp.Sequence-after)))
		if err != nil {
			return err
		}
		items, err := findPredecessorsRows(ctx, e, messages)
		if err == nil {
			err = r.recordStored(ctx, items)
		}
		if err != nil && !e.DB.FailsAlone(err) {
			return err
		}
		marked += len(items)
	}
	if marked > 0 {
		e.Report.Log.Info("pending rows were in the stream before the first start: recorded them as published", "rows", marked)
	}
	return nil
}

// findPredecessorsRows finds pending rows that another program has already published, by comparing the rows with these
// messages. It returns one item for each such row, with the outcome Stored.
func findPredecessorsRows(ctx context.Context, e *endpoints.Conns, messages []window.Message) (items []tracker.Item, err error) {
	db := e.DB
	byID := map[string][]window.Message{}
	for _, m := range messages {
		if m.ID != "" && m.Origin == "" && db.CanBeID(m.ID) {
			byID[m.ID] = append(byID[m.ID], m)
		}
	}
	if len(byID) == 0 {
		return nil, nil
	}
	ids := slices.Sorted(maps.Keys(byID))
	states, err := db.Table.RowStates(ctx, db.SQL, ids)
	if err != nil {
		return nil, err
	}
	ids = slices.DeleteFunc(ids, func(id string) bool { return states[id].Status != "pending" })
	err = visitRows(ctx, db, ids, func(id string, row *mapping.Row) {
		if sequence := sequenceWithPayload(byID[id], row.Event.Payload); sequence > 0 && row.Unprintable == "" {
			items = append(items, tracker.Item{ID: []byte(id), Outcome: tracker.Stored, Sequence: sequence, Version: row.Event.RowVersion})
		}
	})
	return items, err
}

// sequenceWithPayload returns the sequence of the first message with this payload, or 0. The same JSON without whitespace also
// matches, since a poller may have reformatted it.
func sequenceWithPayload(messages []window.Message, payload []byte) uint64 {
	digests := []window.Digest{window.DigestOf(payload)}
	if compact := new(bytes.Buffer); json.Compact(compact, payload) == nil {
		digests = append(digests, window.DigestOf(compact.Bytes()))
	}
	for _, m := range messages {
		if slices.Contains(digests, m.Payload) {
			return m.Sequence
		}
	}
	return 0
}
