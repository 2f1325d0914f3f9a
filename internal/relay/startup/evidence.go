package startup

import (
	"cmp"
	"context"
	"slices"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/telemetry"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

// originOf returns the value of the header Outbox-Origin-Id by which we recognize this outbox's messages in the stream. It uses
// the system id in the checkpoint, not the server's. The two differ during the adopt command, which must recognize the old
// cluster's messages.
func originOf(e *endpoints.Conns, cp record.Checkpoint) string {
	return sink.StreamConfig{SystemID: cp.SystemID, Slot: e.DB.Table.Slot}.Origin()
}

// evidenceBytes limits the total size of the rows that one statement reads.
const evidenceBytes = 16 << 20

// readRowEvidence reads the rows with these ids, and returns the properties by which their messages can be recognized. It omits
// ids without a row.
func readRowEvidence(ctx context.Context, d *endpoints.Database, ids []string, origin string) (map[string]window.Evidence, error) {
	evidence := make(map[string]window.Evidence, len(ids))
	err := visitRows(ctx, d, ids, collectEvidence(evidence, origin))
	return evidence, err
}

// collectEvidence returns a callback for visitRows. For each row, it stores the values by which the row's message can be recognized.
func collectEvidence(evidence map[string]window.Evidence, origin string) func(id string, row *mapping.Row) {
	return func(id string, row *mapping.Row) { evidence[id] = window.EvidenceOf(&row.Event, origin) }
}

// visitRows reads the rows with these ids, and calls the visit function for each.
func visitRows(ctx context.Context, d *endpoints.Database, ids []string, visit func(id string, row *mapping.Row)) error {
	for _, part := range d.Table.Parts(ids) {
		if err := visitRowsOfPart(ctx, d, part, visit); err != nil {
			return err
		}
	}
	return nil
}

// visitRowsOfPart reads the rows of one table, and calls visit for each.
func visitRowsOfPart(ctx context.Context, d *endpoints.Database, part outbox.Part, visit func(id string, row *mapping.Row)) error {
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
	return nil
}

// verdictKind says how a message relates to the row with its id.
type verdictKind int

const (
	// withoutRow is for a message of this outbox whose row is gone, or that never had one.
	withoutRow verdictKind = iota
	// sameAsRow says that the row is in the stream already.
	sameAsRow
	// differsFromRow says that the row was edited or replaced, and must still be published.
	differsFromRow
	// notOfThisDatabase is for a message of another outbox, or of a transaction that a failover has undone.
	notOfThisDatabase
)

// rowVerdict is the result of comparing one message with its row.
type rowVerdict struct {
	kind verdictKind
	// version is the row's, if the kind is sameAsRow.
	version rowversion.Version
}

// judgeByRows returns a verdict for each message. rows has the evidence of the existing rows, by id.
func judgeByRows(messages []window.Message, rows map[string]window.Evidence, origin string) []rowVerdict {
	verdicts := make([]rowVerdict, len(messages))
	for i, m := range messages {
		switch row, exists := rows[m.ID]; {
		case m.Undone, !exists && !m.Agrees(window.Evidence{Origin: origin}):
			verdicts[i].kind = notOfThisDatabase
		case !exists:
			verdicts[i].kind = withoutRow
		case m.Agrees(row):
			verdicts[i] = rowVerdict{kind: sameAsRow, version: rowversion.Version{Digest: row.Version}}
		default:
			verdicts[i].kind = differsFromRow
		}
	}
	return verdicts
}

// flagUndone returns a copy of the messages, in which those are Undone whose events the database no longer has.
func flagUndone(messages []window.Message, verdicts []rowVerdict) []window.Message {
	flagged := slices.Clone(messages)
	for i, verdict := range verdicts {
		flagged[i].Undone = verdict.kind == differsFromRow || verdict.kind == notOfThisDatabase
	}
	return flagged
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

// reusedIDLog is the set of ids that a start has warned of, because a message and an event share the id but differ in content.
type reusedIDLog map[string]bool

// warnOnce logs those of the ids that are not in the set yet, and adds them.
func (logged reusedIDLog) warnOnce(report telemetry.Reporter, ids []string) {
	var unreported []string
	for _, id := range ids {
		if !logged[id] {
			logged[id] = true
			unreported = append(unreported, id)
		}
	}
	for some := range slices.Chunk(unreported, 100) {
		report.Log.Warn("messages have the ids of different events: they don't count as these events", "ids", some,
			"remedy", "after a restore, set the id's sequence above the ids in the stream; give each outbox its own stream; consumers that deduplicate by id skip these events")
	}
}
