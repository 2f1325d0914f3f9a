// Package pipeline takes events from the slot, and rows from the table, and publishes them in order. Their outcomes
// go to the tracker, from where the recorder takes them.
package pipeline

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/decoder"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/store/rowread"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
	"outbox-relay/relay/internal/telemetry"
	"outbox-relay/replication"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

// Config has the parts that a pipeline uses, and the point at which its session starts.
type Config struct {
	Journal       Journal
	StreamJournal StreamJournal
	Rows          Rows
	CommittedRows CommittedRows // used only if the tables' rows are followed
	BacklogList   BacklogList
	Catalog       Catalog
	Tracer        Tracer
	Tracker       *checkpoint.Tracker
	Decoder       *decoder.Decoder
	Report        telemetry.Reporter
	NewBar        telemetry.NewBar      // nil: the log shows the progress of a backfill
	NewSender     func(Listener) Sender // called once, by New; the caller runs the sender
	Message       sink.MessageConfig
	OnStreaming   func(after event.Position) // called once, when events are published as they come

	Tables  outbox.Table   // stands for the tables that can be used
	Signers []outbox.Table // the tables whose requests and emitted events are taken from the slot
	Interim bool           // the session ends once the events in the stream are recorded: see tableset.Set
	Halt    bool           // stop before an event that can't be published, instead of parking it

	Checkpoint record.Checkpoint // as the session has claimed it
	Batch      record.TableBatch // a batch that an earlier session has not finished
	Backlog    *outbox.Backlog   // the rows of a backfill, if they are still to be listed
	// Found says which of the next events the stream has. Unmatched has its other messages by id. The slot may deliver
	// their events again if they committed before Earlier.End.
	Found     window.Found
	Unmatched map[string]window.Message

	Earlier             window.InTransit // the events that earlier sessions may have sent
	RecordedBefore      event.Position   // see startup.Point
	Stream              sink.Stream      // as it was matched
	HasRegularPublisher bool             // see startup.Point
	TakesOver           bool             // see startup.Point
	Changes             rowread.Changes  // see startup.Point
	DuplicateWindow     time.Duration    // for how long the stream refuses the id of a row; 0: it doesn't
}

// Pipeline is the way of a session's events to the stream. One goroutine calls Read, and Finish after it. The other
// methods are safe for concurrent use.
type Pipeline struct {
	reader    *reader
	publisher *publisher
}

// New returns the pipeline of a session. Nothing runs before Read.
func New(c Config) *Pipeline {
	columns := c.Tables.Columns
	p := &publisher{tracker: c.Tracker, journal: c.Journal, streamJournal: c.StreamJournal, rows: c.Rows, report: c.Report, trace: c.Tracer,
		stream: c.Stream.Name, isWorkQueue: c.Stream.RemovesConsumed, message: c.Message,
		halt: c.Halt, position: c.Checkpoint.Position, followsRows: columns.FollowsRows, takesOver: c.TakesOver,
		byTime: slices.ContainsFunc(c.Tables.All(), func(t outbox.Table) bool { return t.ByTime }),
		found:  foundEvents{found: c.Found, overtaken: c.Found.Overtaken(), unmatched: c.Unmatched, end: c.Earlier.End, columns: columns}}
	p.lastStored.Store(c.Stream.Last)
	p.hasRegularPublisher.Store(c.HasRegularPublisher)
	p.others.Store(&c.Checkpoint.Others)
	p.sender = c.NewSender(p)
	var rows *follower
	if columns.FollowsRows {
		rows = &follower{publisher: p, rows: c.CommittedRows, report: c.Report, sent: &p.sent,
			duplicateWindow: c.DuplicateWindow, recordedBefore: c.RecordedBefore,
			changes: changes{rows: c.CommittedRows, earlier: c.Earlier, stored: c.Changes}}
	}
	backfill := c.Checkpoint.Phase == record.Backfilling
	return &Pipeline{publisher: p, reader: &reader{
		publisher: p, journal: c.Journal, catalog: c.Catalog, decoder: c.Decoder, table: c.Tables, report: c.Report,
		follower: rows, sweeps: sweeps{wake: make(chan struct{}, 1)},
		streaming: func() { c.OnStreaming(p.position) }, ignored: ignoredTables{}, done: c.Checkpoint.Position, batch: c.Batch,
		secrets: secrets{tables: c.Signers, proofs: map[uint32]event.Proof{}},
		first:   firstWork{due: backfill || len(c.Batch.Left()) > 0 || c.Interim, backfill: backfill, interim: c.Interim},
		fromTable: &tableRows{publisher: p, follower: rows, journal: c.Journal, rows: c.Rows, list: c.BacklogList, report: c.Report, bar: c.NewBar,
			backlog: c.Backlog, number: uint64(c.Checkpoint.Backfilled)},
	}}
}

// Read publishes the events of the slot until ctx ends or reading fails. stop must end ctx: the pipeline calls it when
// the connection is lost, so that no wait outlasts that.
func (p *Pipeline) Read(ctx context.Context, stop context.CancelCauseFunc, wal *replication.Session) error {
	p.publisher.ctx = ctx
	p.reader.stop = stop
	if p.reader.first.due {
		wal.Ask() // the first message starts that work
	} else {
		p.reader.streaming()
	}
	err := wal.Run(ctx, p.reader)
	if errors.Is(err, replication.ErrStopped) && p.reader.failed != nil {
		return p.reader.failed
	}
	return err
}

// Finish publishes every event that was read before the walsender failed, and waits until all are recorded.
func (p *Pipeline) Finish() error {
	if err := p.reader.publishHeld(false); err != nil {
		return err
	}
	if err := p.reader.flushPage(); err != nil {
		return err
	}
	return p.publisher.drain()
}

// Halted returns the event before which the relay stops; nil if there is none.
func (p *Pipeline) Halted() *Halt { return p.publisher.halted.Load() }

// Received returns the LSN up to which WAL was read.
func (p *Pipeline) Received() pglogrepl.LSN { return pglogrepl.LSN(p.reader.received.Load()) }

// Others returns the subject on which others have lately published to the stream; empty if they haven't.
func (p *Pipeline) Others() string { return *p.publisher.others.Load() }

// HasPassedFound reports whether the slot has delivered all events that the start found in the stream.
// Call it after Read has returned.
func (p *Pipeline) HasPassedFound() bool {
	return p.publisher.found.allPassed() && (p.reader.follower == nil || !p.reader.follower.holdsFound())
}

// AwaitsCommit reports whether events wait for the walsender to send the rest of their transaction. Safe for concurrent use.
func (p *Pipeline) AwaitsCommit() bool {
	return p.reader.follower != nil && p.reader.follower.awaitsCommit.Load()
}

// Halt says that the pipeline stopped before an event that can't be published.
type Halt struct{ ID, Reason string }

func (e *Halt) Error() string {
	// Backquotes mark the command, so the event's own text must not contain any.
	cause := strings.ReplaceAll(quote.Line(e.ID+", which can't be published as it is: "+e.Reason), "`", `\x60`)
	return "halted before event " + cause +
		": raise the limit that it exceeds, or park it and continue: `outbox-relay park " + quote.Operand(e.ID) + "`, or set OUTBOX_ON_REJECT=park for all such events"
}
