package startup

import (
	"bytes"
	"context"
	"encoding/json"
	"maps"
	"slices"

	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/outbox"
	"outbox-relay/sink/window"
)

// takeoverMessages is how many of a stream's last messages are compared with the pending rows before the first backfill.
const takeoverMessages = 8 * tailPart

// recordPredecessorsRows handles rows that a poller published just before it was stopped, and left pending. It marks them as
// published, so that the first backfill doesn't repeat them. It recognizes their messages by id and payload.
func (o *opening) recordPredecessorsRows(ctx context.Context) error {
	e := o.conns
	cp := o.from.Checkpoint
	o.from.TakesOver = cp.Phase == record.Backfilling && cp.Sequence > 0 && cp.MessageID == "" && cp.Backfilled == 0
	if !o.from.TakesOver || e.DB.Table.Mode == outbox.Keep {
		return nil
	}
	marked := 0
	for after := max(cp.Sequence-min(cp.Sequence, takeoverMessages), max(e.Stream.First, 1)-1); after < cp.Sequence; after += tailPart {
		messages, err := e.Client.Tail(ctx, e.Stream, after, int(min(tailPart, cp.Sequence-after)))
		if err != nil {
			return err
		}
		items, err := o.findPredecessorsRows(ctx, messages)
		if err == nil {
			err = o.recordStored(ctx, items)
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

// findPredecessorsRows finds the pending rows that another program has already published as one of these messages. For each, it
// returns an item that records the event as stored.
func (o *opening) findPredecessorsRows(ctx context.Context, messages []window.Message) (items []tracker.Item, err error) {
	db := o.conns.DB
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
	err = visitRows(ctx, db, ids, func(id string, row *outbox.Row) {
		if sequence := sequenceWithPayload(byID[id], row.Event.Payload); sequence > 0 && row.Unprintable == "" {
			items = append(items, tracker.Item{ID: []byte(id), Outcome: tracker.Stored, Sequence: sequence, Version: row.Event.RowVersion})
		}
	})
	return items, err
}

// sequenceWithPayload returns the sequence of the first message with the payload, or 0. It also accepts the payload as compact
// JSON, since a poller may have encoded it again.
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
