package relay

import (
	"context"
	"slices"
	"time"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/postgres/pgtime"
	"outbox-relay/outbox/event"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

// origin returns the origin of the messages after the checkpoint. In an adoption it is that of the old cluster.
func (o *opening) origin() string {
	return sink.StreamConfig{SystemID: o.claimed.SystemID, Slot: o.ends.db.table.Slot}.Origin()
}

// serverStart returns when Postgres started, if no session has begun since; otherwise zero. The database may
// then be a restored snapshot, which keeps its timeline.
func (o *opening) serverStart() time.Time {
	started, err := pgtime.Parse(o.ends.system.Started)
	if err != nil || o.claimed.UpdatedAt.After(started) {
		return time.Time{}
	}
	return started
}

// readRowEvidence returns the evidence of the rows with these ids. An id that is not in the result has no row.
func (d *database) readRowEvidence(ctx context.Context, ids []string, origin string) (map[string]window.Evidence, error) {
	evidence := make(map[string]window.Evidence, len(ids))
	for _, part := range d.table.Parts(ids) {
		for left := part.IDs; len(left) > 0; {
			rows, n, err := part.Table.WithMaxBytes(event.MaxKept).FirstRows(ctx, d.sql, left, batchBytes)
			if err != nil {
				return nil, err
			}
			for id, row := range rows {
				evidence[part.Known(id)] = window.EvidenceOf(&row.Event, origin)
			}
			left = left[n:]
		}
	}
	return evidence, nil
}

// compareWithRows returns the ids of the messages that agree with the row of their id. If that row
// differs, it marks the message as undone: the id was given again, or the row was edited, and either
// way the row's event is still to be published.
func (o *opening) compareWithRows(ctx context.Context, messages []window.Message) (stored map[string]bool, err error) {
	origin := o.origin()
	var ids, namesakes []string
	for _, m := range messages {
		if !m.Undone && o.ends.db.canBeID(m.ID) {
			ids = append(ids, m.ID)
		}
	}
	evidence, err := o.ends.db.readRowEvidence(ctx, ids, origin)
	if err != nil {
		return nil, err
	}
	stored = map[string]bool{}
	for i, m := range messages {
		switch row, exists := evidence[m.ID]; {
		case m.Undone:
		case !exists:
			messages[i].Undone = !m.Agrees(window.Evidence{Origin: origin})
		case m.Agrees(row):
			stored[m.ID] = true
		default:
			messages[i].Undone, namesakes = true, append(namesakes, m.ID)
		}
	}
	o.reportNamesakes(namesakes)
	return stored, nil
}

// readBatchEvents returns the events that are still to come of an unfinished batch. All of them may be in the
// stream already. The evidence of a deleted row is unknown.
func (d *database) readBatchEvents(ctx context.Context, b record.TableBatch, origin string) (window.Events, error) {
	evidence, err := d.readRowEvidence(ctx, b.Left(), origin)
	events := window.Events{Old: len(b.Left())}
	for _, id := range b.Left() {
		events.IDs = append(events.IDs, event.MessageID(id, b.Run))
		events.Evidence = append(events.Evidence, evidence[id])
	}
	return events, err
}

// reportNamesakes logs the ids that both a message and a different event have, each once per start.
func (o *opening) reportNamesakes(ids []string) {
	if o.namesakes == nil {
		o.namesakes = map[string]bool{}
	}
	var unreported []string
	for _, id := range ids {
		if !o.namesakes[id] {
			o.namesakes[id], unreported = true, append(unreported, id)
		}
	}
	for some := range slices.Chunk(unreported, 100) {
		o.ends.report.log.Warn("messages have the ids of different events: they don't count as these events", "ids", some,
			"remedy", "after a restore, set the id's sequence above the ids in the stream; give each outbox its own stream; consumers that deduplicate by id skip these events")
	}
}
