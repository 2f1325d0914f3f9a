package pipeline

import (
	"context"
	"errors"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/decoder"
	"outbox-relay/internal/base/progress"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/relay/rowread"
	"outbox-relay/internal/relay/telemetry"
	"outbox-relay/replication"
	"outbox-relay/sink"
	"outbox-relay/sink/message"
	"outbox-relay/sink/window"
)

// Config holds the dependencies of a Pipeline, and the state from which its session starts.
type Config struct {
	Journal       Journal
	StreamJournal StreamJournal
	Rows          Rows
	Gate          CommitGate
	BacklogList   BacklogList
	LostList      LostList
	HoldList      HoldList
	Catalog       Catalog
	Tracer        Tracer
	Tracker       *checkpoint.Tracker
	Decoder       *decoder.Decoder
	Report        telemetry.Reporter
	// Terminal shows the progress bar of a backfill. If it is nil, progress is logged.
	Terminal *progress.Terminal
	// NewSender creates the pipeline's Sender, and is called once. The pipeline doesn't start the Sender: the caller of New must do that.
	NewSender func(Listener) Sender
	Message   message.Config
	// CheckPlace is called before each message is decoded. Its error ends the reading, as if the walsender had failed there.
	CheckPlace func() error
	// OnStreaming is called once, when any backfill is done and the pipeline begins to publish from the slot.
	OnStreaming func(after event.Position)

	// Tables describes all outbox tables that are usable at present.
	Tables outbox.Table
	// Signers lists the outbox tables for which the relay accepts signed WAL messages. These messages carry retry requests, and
	// events from the SQL function outbox_emit.
	Signers []outbox.Table
	// Interim makes the session only recover from a crash: it records the events that are already in the stream, and then ends.
	// See tableset.Set.
	Interim bool
	// OnlyRecords makes the session record the events that are already in the stream, and end before it sends a new one. The stream
	// has lost messages, and their refill can begin only then.
	OnlyRecords bool
	// PostponesRefill makes such a session ignore an unfinished refill, since the stream has other events after the checkpoint.
	PostponesRefill bool
	// Halt makes the pipeline stop before an event that can't be published, instead of parking it.
	Halt bool

	// Checkpoint is the checkpoint at the start of the session.
	Checkpoint record.Checkpoint
	// Holds says which aggregates have parked events at the start of the session.
	Holds record.Holds
	// Batch is a batch of table rows that an earlier session left unfinished, if any.
	Batch record.TableBatch
	// Backlog yields the ids of the rows to backfill. It is nil if there is no backfill, or if these ids are already stored in Postgres.
	Backlog Backlog
	// BackfillAfter, unless it is 0, makes the session end after the transaction with this commit LSN, and leave the backfill to the
	// next one. The events up to there are older than the backfill's rows.
	BackfillAfter pglogrepl.LSN
	// Found and Unmatched are the result of comparing the slot with the stream at startup, from the checkpoint on. Found says
	// which events the stream already contains. Unmatched holds the messages for which no event was found, by id.
	Found     window.Found
	Unmatched map[string]window.Message

	// Replacements has the messages that Found refers to if the checkpoint has an unfinished refill.
	Replacements []record.Message
	// Earlier describes the events that previous sessions may have sent, and that could still be on their way to the stream.
	Earlier window.InTransit
	// RecordedBefore is set if the relay has rewound its checkpoint to resend messages that the stream lost. It is the
	// checkpoint's position before the rewind.
	RecordedBefore event.Position
	// Stream is the stream's state at the time when Found was computed.
	Stream sink.Stream
	// HasRegularPublisher is true if another client publishes to the stream repeatedly.
	HasRegularPublisher bool
	// TakesOver is true if the relay is replacing another publisher, such as a poller. That is assumed if the stream was
	// already in use before the relay's first backfill.
	TakesOver bool
	// Changes says which version of a row an earlier session sent. It has entries only for rows that the application had
	// updated before they were sent.
	Changes rowread.Changes
	// DuplicateWindow is the stream's JetStream duplicate window. It is 0 if messages aren't deduplicated by row id.
	DuplicateWindow time.Duration
}

// Pipeline carries one session's events to the stream. One goroutine calls Read and then Finish. The other methods are safe for
// concurrent use, unless their comments say otherwise.
type Pipeline struct {
	reader    *reader
	publisher *publisher
}

// New returns the pipeline of a session. Nothing runs before Read.
func New(c Config) *Pipeline {
	columns := c.Tables.Columns
	p := &publisher{tracker: c.Tracker, journal: c.Journal, streamJournal: c.StreamJournal, rows: c.Rows, gate: c.Gate, report: c.Report, trace: c.Tracer,
		stream: c.Stream.Name, isWorkQueue: c.Stream.RemovesConsumed, message: c.Message, postponed: map[aggregate]uint64{}, readLimit: backfillRows,
		halt: c.Halt, onlyRecords: c.OnlyRecords, position: c.Checkpoint.Position, followsRows: columns.FollowsRows, takesOver: c.TakesOver,
		byTime: slices.ContainsFunc(c.Tables.All(), func(t outbox.Table) bool { return t.ByTime }),
		found:  foundEvents{found: c.Found, overtaken: c.Found.Overtaken(), unmatched: c.Unmatched, end: c.Earlier.End, columns: columns}}
	p.found.lastIndex.Store(math.MaxUint64)
	p.holds = newHolds(p, c)
	p.lastStored.Store(c.Stream.Last)
	p.hasRegularPublisher.Store(c.HasRegularPublisher)
	p.others.Store(&c.Checkpoint.Others)
	p.sender = c.NewSender(p)
	var rows *rowReader
	if columns.FollowsRows {
		rows = &rowReader{publisher: p, rows: c.Rows, report: c.Report, sent: &p.sent,
			duplicateWindow: c.DuplicateWindow, recordedBefore: c.RecordedBefore,
			changes: changes{rows: c.Rows, earlier: c.Earlier, stored: c.Changes}}
	}
	var lost *refill
	if checkpoint.IsRefilling(c.Checkpoint) && !c.PostponesRefill {
		lost = &refill{publisher: p, list: c.LostList, replacements: c.Replacements}
	}
	backfill := c.Checkpoint.Phase == record.Backfilling
	hasFirstWork := backfill || lost != nil || len(c.Batch.Left()) > 0 || c.Interim || c.OnlyRecords
	return &Pipeline{publisher: p, reader: &reader{
		publisher: p, journal: c.Journal, catalog: c.Catalog, decoder: c.Decoder, table: c.Tables, report: c.Report,
		checkPlace: c.CheckPlace, rowReader: rows, sweeps: sweeps{wake: make(chan struct{}, 1)},
		queue: &queue{publisher: p, rowReader: rows}, background: newBackgroundFlush(), refill: lost,
		streaming: func() { c.OnStreaming(p.position) }, ignored: ignoredTables{}, done: c.Checkpoint.Position, batch: c.Batch,
		secrets: secrets{tables: c.Signers, proofs: map[uint32]event.Proof{}},
		first:   firstWork{due: hasFirstWork, backfill: backfill, interim: c.Interim, backfillAfter: c.BackfillAfter},
		fromTable: &tableRows{publisher: p, rowReader: rows, journal: c.Journal, list: c.BacklogList, report: c.Report, terminal: c.Terminal,
			backlog: c.Backlog, number: uint64(c.Checkpoint.Backfilled)},
	}}
}

// Read publishes the slot's events until ctx ends or reading fails. The stop function must cancel ctx. If the replication
// connection is lost, the pipeline calls stop to interrupt its own blocked calls.
func (p *Pipeline) Read(ctx context.Context, stop context.CancelCauseFunc, wal Slot) error {
	p.publisher.ctx = ctx
	p.reader.stop = stop
	if p.reader.first.due {
		// Startup work, such as a backfill, is triggered by the first replication message. Request a keepalive, so that a
		// message arrives even if the database is idle.
		wal.Ask()
	} else {
		p.reader.streaming()
	}
	err := p.runWithBackgroundFlush(ctx, wal)
	if errors.Is(err, replication.ErrStopped) && p.reader.failed != nil {
		return p.reader.failed
	}
	return err
}

// lastFlushLimit is how long the background flush may keep its turn after the replication connection has failed.
const lastFlushLimit = time.Second

// runWithBackgroundFlush reads the slot. When it returns, the background flush has ended, and the reader has the turn.
func (p *Pipeline) runWithBackgroundFlush(ctx context.Context, wal Slot) error {
	flushing, stopFlushing := context.WithCancel(ctx)
	var flusher sync.WaitGroup
	defer flusher.Wait()
	defer stopFlushing()
	flusher.Go(func() { p.reader.flushInBackground(flushing) })

	err := wal.Run(ctx, p.reader)
	// The flush may be blocked by an outage of NATS. The session must end all the same.
	overdue := time.AfterFunc(lastFlushLimit, func() { p.reader.Lost(err) })
	defer overdue.Stop()
	_ = p.reader.takeTurn() // Its error is reader.failed, which Read checks itself.
	return err
}

// FlushWholeTransactions publishes the transactions that were read to their end. Call it after Read has returned.
func (p *Pipeline) FlushWholeTransactions() error {
	defer p.publisher.sender.Flush()
	if p.reader.failed != nil {
		return p.reader.failed
	}
	return p.reader.flushWholeTransactions()
}

// Finish is called after the walsender has failed for good. It publishes the events that were already read, and waits until their
// outcomes are recorded in Postgres.
func (p *Pipeline) Finish() error {
	if err := p.reader.publishLastEvent(false); err != nil {
		return err
	}
	if err := p.reader.flushQueue(); err != nil {
		return err
	}
	return p.publisher.drain()
}

// Halted returns the unpublishable event at which the pipeline has stopped (see Config.Halt), or nil.
func (p *Pipeline) Halted() *Halt { return p.publisher.halted.Load() }

// Received returns the LSN up to which WAL was read.
func (p *Pipeline) Received() pglogrepl.LSN { return pglogrepl.LSN(p.reader.received.Load()) }

// Others returns a subject on which other clients have recently published to the stream, or an empty string if they haven't.
func (p *Pipeline) Others() string { return *p.publisher.others.Load() }

// HasPassedFound reports whether the pipeline has got past all events that were already in the stream at startup. Call it after
// Read has returned.
func (p *Pipeline) HasPassedFound() bool {
	return p.publisher.found.allPassed() && !p.reader.queue.hasStoredEvent()
}

// AwaitsCommit reports whether the pipeline is holding events back until the slot has delivered the rest of their transaction.
// Safe for concurrent use.
func (p *Pipeline) AwaitsCommit() bool { return p.reader.queue.awaitsCommit.Load() }

// Halt says that the pipeline stopped before an event that can't be published.
type Halt struct{ ID, Reason string }

func (e *Halt) Error() string {
	// In this error message, backquotes enclose a command to run. So escape any backquotes in the event's id and reason.
	cause := strings.ReplaceAll(quote.Line(e.ID+", which can't be published as it is: "+e.Reason), "`", `\x60`)
	return "halted before event " + cause +
		": raise the limit that it exceeds, or park it and continue: `outbox-relay park " + quote.Operand(e.ID) + "`, or set OUTBOX_ON_REJECT=park for all such events"
}
