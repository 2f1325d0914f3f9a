package startup

import (
	"context"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/relay/audit"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/rowread"
	"outbox-relay/replication"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

// UnrecordedBound is how many events may be stored and not recorded yet. It bounds the events that must be matched
// after a crash. The checkpoint contains it, so a later release can change it.
const UnrecordedBound = 1 << 16

// Point is where a session begins: everything that the parts of a session need to know of earlier ones.
type Point struct {
	WAL                 *replication.Session      // reads from the slot, after the checkpoint
	Confirmed           pglogrepl.LSN             // the slot's confirmed LSN when reading began
	Checkpoint          record.Checkpoint         // as claimed by this session
	Holds               record.Holds              // of the aggregates that have parked events
	Batch               record.TableBatch         // to be finished first; found is then about the rest of this batch
	Found               window.Found              // which of the next events the stream already has
	Unmatched           map[string]window.Message // the messages of none of these whose events the slot may still deliver, by id
	Earlier             window.InTransit          // which of the next events earlier sessions may have sent
	Newcomer            bool                      // see window.Origin
	HasRegularPublisher bool                      // see provenance.Publisher
	// RecordedBefore is the position up to which events have had an outcome before, if the relay has gone back since.
	RecordedBefore event.Position
	TakesOver      bool            // the session makes the first backfill into a stream that others have published to
	Changes        rowread.Changes // that earlier sessions have stored; nil: the relay follows inserts
	Trial          window.Trial    // how the first event of the last session fared when it was sent alone
	// Replacements, OnlyRecords and PostponesRefill are documented in pipeline.Config.
	Replacements    []record.Message
	OnlyRecords     bool
	PostponesRefill bool
	// These four fields are for the session's auditor and recorder, and are documented in audit.Config.
	Resending         audit.Resending
	MayReuseSequences bool
	Facts             provenance.Facts
	FirstReading      sink.MissingSequences
	// Source is the CloudEvents source of the messages. With several tables, it still has their placeholders.
	Source string
	// BackfillAfter is documented in pipeline.Config.
	BackfillAfter pglogrepl.LSN
	// InspectionTime is how long the start has waited for inspections of the stream.
	InspectionTime time.Duration
	// The rows that the slot doesn't deliver, if they are still to be listed; nil: the list exists, or there
	// are none.
	Backlog *outbox.Backlog
}

// Open returns where a session on these connections starts. It holds the slot then. The caller closes the
// backlog, which may be nil.
//
// Each phase is in the file of its name. With backfillAll, a first run also publishes pending rows that have a publication time.
func Open(ctx context.Context, e *endpoints.Conns, past *Past, backfillAll bool) (_ Point, err error) {
	// This comes before the first write, which may wait for a standby.
	if _, err := endpoints.ReportStandbyNames(ctx, e.DB.SQL, e.Report); err != nil {
		return Point{}, err
	}
	if err := endpoints.ReportReadOnly(ctx, e.DB.SQL, e.Report); err != nil {
		return Point{}, err
	}
	prepared, err := prepare(ctx, e, past, backfillAll)
	if err != nil {
		return Point{}, err
	}
	defer func() {
		if err != nil {
			prepared.created.backlog.Close()
		}
	}()
	acquired, err := acquire(ctx, e, past, prepared)
	if err != nil {
		return Point{}, err
	}
	matched, err := match(ctx, e, prepared, acquired)
	if err != nil {
		return Point{}, err
	}
	decided, err := decide(ctx, e, prepared, acquired)
	if err != nil {
		return Point{}, err
	}
	return commit(ctx, e, prepared, acquired, matched, decided)
}
