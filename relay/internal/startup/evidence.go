package startup

import (
	"cmp"
	"context"
	"slices"
	"time"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/postgres/pgtime"
	"outbox-relay/internal/rowversion"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

// origin returns the value of the header Outbox-Origin-Id by which we recognize this outbox's messages in the stream. It uses
// the system id in the checkpoint, not the server's. The two differ during the adopt command, which must recognize the old
// cluster's messages.
func (o *opening) origin() string {
	return sink.StreamConfig{SystemID: o.claimed.SystemID, Slot: o.conns.DB.Table.Slot}.Origin()
}

// serverStart returns Postgres's start time if that is later than the checkpoint's last update, and otherwise zero.
//
// A restart can be the only sign that the database was restored from a disk snapshot, since such a restore doesn't change the timeline.
func (o *opening) serverStart() time.Time {
	started, err := pgtime.Parse(o.conns.System.Started)
	if err != nil || o.claimed.UpdatedAt.After(started) {
		return time.Time{}
	}
	return started
}

// evidenceBytes limits the total size of the rows that one statement reads.
const evidenceBytes = 16 << 20

// readRowEvidence reads the rows with these ids, and returns the properties by which their messages can be recognized. It omits
// ids without a row.
func readRowEvidence(ctx context.Context, d *endpoints.Database, ids []string, origin string) (map[string]window.Evidence, error) {
	evidence := make(map[string]window.Evidence, len(ids))
	err := visitRows(ctx, d, ids, func(id string, row *outbox.Row) { evidence[id] = window.EvidenceOf(&row.Event, origin) })
	return evidence, err
}

// visitRows reads the rows with these ids, and calls the visit function for each.
func visitRows(ctx context.Context, d *endpoints.Database, ids []string, visit func(id string, row *outbox.Row)) error {
	for _, part := range d.Table.Parts(ids) {
		for left := part.IDs; len(left) > 0; {
			rows, n, err := part.Table.WithMaxBytes(event.MaxKept).FirstRows(ctx, d.SQL, left, evidenceBytes)
			if err != nil {
				return err
			}
			for id, row := range rows {
				visit(part.Known(id), row)
			}
			left = left[n:]
		}
	}
	return nil
}

// compareWithRows finds the rows that are already in the stream, by comparing each message with the row of the same id. It
// returns the versions of the matching rows, by id.
//
// If row and message differ, the row was edited or replaced, and must still be published. The message's own event is then no
// longer in the database, so the message is flagged as Undone.
func (o *opening) compareWithRows(ctx context.Context, messages []window.Message) (stored map[string]rowversion.Version, err error) {
	origin := o.origin()
	var ids, namesakes []string
	for _, m := range messages {
		if !m.Undone && o.conns.DB.CanBeID(m.ID) {
			ids = append(ids, m.ID)
		}
	}
	evidence, err := readRowEvidence(ctx, o.conns.DB, ids, origin)
	if err != nil {
		return nil, err
	}
	stored = map[string]rowversion.Version{}
	for i, m := range messages {
		switch row, exists := evidence[m.ID]; {
		case m.Undone:
		case !exists:
			messages[i].Undone = !m.Agrees(window.Evidence{Origin: origin})
		case m.Agrees(row):
			stored[m.ID] = rowversion.Version{Digest: row.Version}
		default:
			messages[i].Undone = true
			namesakes = append(namesakes, m.ID)
		}
	}
	o.reportNamesakes(namesakes)
	return stored, nil
}

// readBatchEvents returns the remaining events of a batch of rows that the last session began to publish. The caller looks for
// these events in the stream.
//
// If a row was deleted, its event can be recognized only by id and outbox, not by content. With OUTBOX_FOLLOW=rows, the content
// is never used, since a row may have changed after it was sent.
func readBatchEvents(ctx context.Context, d *endpoints.Database, b record.TableBatch, origin string) (events window.Events, err error) {
	var evidence map[string]window.Evidence
	if !d.Table.Columns.FollowsRows {
		evidence, err = readRowEvidence(ctx, d, b.Left(), origin)
	}
	events.Old = len(b.Left())
	for _, id := range b.Left() {
		events.IDs = append(events.IDs, event.MessageID(id, b.Run))
		events.Evidence = append(events.Evidence, cmp.Or(evidence[id], window.Evidence{Origin: origin}))
	}
	return events, err
}

// reportNamesakes warns that a message in the stream and an event have the same id but different content. It logs each id once per start.
func (o *opening) reportNamesakes(ids []string) {
	if o.namesakes == nil {
		o.namesakes = map[string]bool{}
	}
	var unreported []string
	for _, id := range ids {
		if !o.namesakes[id] {
			o.namesakes[id] = true
			unreported = append(unreported, id)
		}
	}
	for some := range slices.Chunk(unreported, 100) {
		o.conns.Report.Log.Warn("messages have the ids of different events: they don't count as these events", "ids", some,
			"remedy", "after a restore, set the id's sequence above the ids in the stream; give each outbox its own stream; consumers that deduplicate by id skip these events")
	}
}
