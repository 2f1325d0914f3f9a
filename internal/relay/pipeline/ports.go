package pipeline

import (
	"context"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/skipped"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/decoder"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/relay/rowread"
	"outbox-relay/replication"
	"outbox-relay/sink/message"
	"outbox-relay/sink/route"
)

// Slot delivers the replication messages. Its methods are documented at replication.Session.
type Slot interface {
	Ask()
	Run(context.Context, replication.Handler) error
}

// Sender publishes events to JetStream, and tells a Listener whether each was stored or rejected. Its methods are documented at sink.Chain.
type Sender interface {
	Publish(ctx context.Context, index uint64, e *event.Event) error
	PassedOver(ctx context.Context, index uint64, commit pglogrepl.LSN) error
	Flush()
	Drain(context.Context) error
	Fits(*event.Event) error
	Refresh(context.Context) error
	LargestEvent() int
}

// Listener receives the sender's results. Pass it to sink.Client.NewSender.
type Listener = *publisher

// The pipeline runs no SQL itself, but uses the interfaces below. Unless noted otherwise, they must be safe for concurrent use.
// If ctx ends during a call, the call can still take effect.

// Journal records the pipeline's progress in Postgres, such as skipped rows and the next batch to publish. It doesn't handle
// the outcomes of individual events, which go to the checkpoint.Tracker.
type Journal interface {
	// Hurry asks for the finished events to be recorded in Postgres at once, and doesn't wait for that.
	Hurry()
	// AnswerCatchUp asks for the checkpoint to advance to the given LSN as soon as possible. The pipeline calls it after reading a
	// catch-up request: see postgres.CatchUpPrefix.
	AnswerCatchUp(end pglogrepl.LSN)
	// Skip records a row or message that is neither published nor parked. Call it before reporting any later position to the
	// checkpoint.Tracker. Otherwise the checkpoint could advance first, and a crash would leave no record of the skip.
	Skip(skipped.Skip)
	// NoteUnread records that the insert with this id is left to the sweep, because its table can't be read. Call it before
	// the event gets its outcome, so that the checkpoint can't pass it first.
	NoteUnread(id string)
	// CheckCommit refuses a commit LSN that is far past the end of WAL.
	CheckCommit(context.Context, pglogrepl.LSN) error
	// BeginBatch records which rows of the table are published next. It must return before any of them is sent.
	BeginBatch(context.Context, record.TableBatch) error
	// ResumeBatch is called instead of BeginBatch to continue a batch that an earlier session left unfinished.
	ResumeBatch(context.Context, record.TableBatch) error
}

// StreamJournal records in Postgres which streams the relay uses, and whether other clients publish to them.
type StreamJournal interface {
	// NoteForeign sets a flag in the checkpoint which says that the stream contains another publisher's messages.
	NoteForeign(context.Context) error
	// NotePublisher records that another client has published to the stream. The argument "after" is the sequence of the
	// relay's last stored event. hasReturned is true if other clients have published at least twice, with an event of the relay
	// in between.
	NotePublisher(ctx context.Context, after uint64) (hasReturned bool, _ error)
	// ForgetForeignAt schedules the removal of the checkpoint's flag "the stream contains another publisher's messages". The
	// flag is removed when the checkpoint reaches the given stream sequence.
	ForgetForeignAt(sequence uint64)
	// NoteOthers records that other clients publish to the stream on the given subject, which the relay doesn't use. Pass an
	// empty subject when they have stopped.
	NoteOthers(ctx context.Context, subject string) error
	// NoteStream records that the named stream has acknowledged an event. It doesn't wait for the write to Postgres.
	NoteStream(name string)
	// NoteMapping records that a subject's messages end up in a stream that doesn't list that subject. A NATS subject mapping
	// can cause this.
	NoteMapping(route.Mapping)
	// WhileClaimed calls the read function, and then returns an error if another session has taken over the checkpoint.
	WhileClaimed(ctx context.Context, read func(context.Context) error) error
}

// CommitGate says when the events of a transaction may be sent: once other sessions see it, and the synchronous standbys have it.
type CommitGate interface {
	// Admits reports whether that is known already. It does no I/O.
	Admits(xid uint32, commit pglogrepl.LSN) bool
	// Await returns once Admits is true.
	Await(ctx context.Context, xid uint32, commit pglogrepl.LSN) error
}

// Rows reads rows of the outbox. Read and Fill return only once the synchronous standbys have the values that they have read. Only the
// reader's goroutine calls Read, WriteChanges and ExcludeIfReverted.
type Rows interface {
	// Read returns a page for each table of the query. The first answers at least one id.
	Read(context.Context, rowread.Query) ([]*rowread.Page, error)
	// States returns the status, retry count and version of each row of one table, by id. It omits ids that have no row. The error
	// errclass.ErrPostponed means that the table is unreadable for now, and that a later backfill publishes its rows.
	States(ctx context.Context, ids []string, ifLocked rowread.LockPolicy) (map[string]outbox.RowState, error)
	// Columns returns those of the given column names that exist in an event's table. The event's id identifies the table.
	Columns(id string, names []string) []string
	// Fill reads the given columns from the event's row into e.
	Fill(ctx context.Context, e *event.Event, columns []string) error
	// HasFailed reports whether an event has been parked, which gives its row the status "failed".
	HasFailed(ctx context.Context, e *event.Event) (bool, error)
	// IsParkedByHand reports whether an operator has parked the event with the park command.
	IsParkedByHand(ctx context.Context, e *event.Event) (bool, error)
	// SampleSubjects returns the subjects of some recent and pending rows.
	SampleSubjects(context.Context, message.Config) ([]rowread.SubjectSample, error)
	// FailsAlone reports whether an error affects only one of several tables, so that the relay can continue with the rest.
	FailsAlone(error) bool
	// WriteChanges saves digests of updated rows before they are sent, so that crash recovery knows which content was sent. It
	// also deletes the obsolete digests in the given span.
	WriteChanges(ctx context.Context, changes rowread.Changes, recorded rowread.Span) error
	// ExcludeIfReverted reports whether a row is pending only because a trigger has reverted the relay's update. If so, it keeps
	// the periodic search for pending rows from sending the row again.
	ExcludeIfReverted(ctx context.Context, id string, version rowversion.Version) (bool, error)
}

// Backlog yields the ids of the rows to backfill, all from one snapshot. Only the reader's goroutine calls it.
type Backlog interface {
	Snapshot(context.Context) (outbox.Snapshot, error)
	// Next returns up to limit ids of one table. The result is empty if none is left.
	Next(ctx context.Context, limit int) ([]string, error)
	// ListUnread returns the names of the tables that couldn't be read.
	ListUnread() []string
	// Close releases the snapshot.
	Close()
}

// BacklogList is the durable list of the rows that a backfill publishes.
type BacklogList interface {
	// AwaitSnapshot waits until all rows of the snapshot are visible to the connection that marks rows as published. Otherwise
	// that connection could mistake an invisible row for a deleted one.
	AwaitSnapshot(context.Context, outbox.Snapshot) error
	// Add appends a batch of ids to the list. None of the rows is published until Complete has been called.
	Add(context.Context, checkpoint.BacklogPart) error
	// Complete records that the list is complete. The argument "unread" lists the tables that couldn't be read, and need a later backfill.
	Complete(ctx context.Context, rows int, unread []string) error
	// RowsLeft counts the rows that are still to be published.
	RowsLeft(context.Context) (int, error)
	// Next returns the next batch of row ids to publish. The batch is empty if none is left.
	Next(context.Context) (checkpoint.BacklogPart, error)
	// Finish ends the backfill.
	Finish(context.Context) error
}

// LostList is the durable list of the lost messages that a refill sends again. A message leaves it when its outcome is recorded.
type LostList interface {
	// ListLost returns the page of messages that is sent next. It is empty if no message is left.
	ListLost(context.Context) ([]record.LostMessage, error)
	// ListNeighbours returns a page of the messages whose rows may fill a sequence, after the given number of them. The stream's last
	// messages come first, the newest in front, and then the lost ones of all power cuts.
	ListNeighbours(ctx context.Context, offset int) ([]record.Message, error)
	// NoteGivenUp records for the operator that a lost event can't be sent again. Call it before the event gets its outcome.
	NoteGivenUp(ctx context.Context, name string) error
	// ReplaceWithHole makes later sessions only fill the sequence of a lost message.
	ReplaceWithHole(context.Context, record.LostMessage) error
	// AbandonFrom takes the messages from a sequence on off the list, and moves the checkpoint's sequence to the last of them.
	AbandonFrom(ctx context.Context, sequence uint64) error
	// EndRefill records that the list is empty.
	EndRefill(context.Context) error
}

// HoldList is the durable list of each aggregate's parked events. An event joins it with its outcome, unless AddFollowers has added it.
type HoldList interface {
	// Trim returns the first entries of the aggregates' holds, up to the number that limits has for each. It deletes finished entries,
	// and reports the followers whose rows were deleted unpublished.
	Trim(ctx context.Context, limits map[event.Aggregate]int) (map[event.Aggregate][]record.HoldEntry, error)
	// ReadStates returns the state of the row of each id, whether or not that id has an entry.
	ReadStates(ctx context.Context, ids []string) (map[string]record.HoldState, error)
	// AddFollowers adds followers before the checkpoint reaches them. It returns their ids, without those that had an entry already.
	AddFollowers(ctx context.Context, followers []record.HoldEntry) (listed []string, _ error)
	// AddRetried adds the retried events that have no entry and are older than their holds, at the front. It returns their ids.
	AddRetried(ctx context.Context, retried []record.HoldEntry) (added []string, _ error)
	// FindUnblocked returns those of the aggregates whose hold doesn't begin with a blocking event, each with the id of its first
	// entry. That id is empty if the hold is. After a transient error, the result is empty.
	FindUnblocked(context.Context, []event.Aggregate) (map[event.Aggregate]string, error)
	// WriteMessage writes a logical message to WAL, in a transaction of its own. If Postgres refuses that, WriteMessage reports
	// it, and returns errclass.ErrReleaseRefused.
	WriteMessage(ctx context.Context, prefix, content string) error
}

// Catalog looks up information about tables in Postgres. Call it only once the gate admits the transaction that is being decoded,
// so that the lookup sees that transaction's changes.
//
// Decide and Secrets also return a snapshot from just before the lookup, so that the caller can cache the result. It needs to
// ask again only for a transaction that is not visible in that snapshot.
type Catalog interface {
	// Decide returns how to handle an event from a table that this session doesn't know.
	Decide(ctx context.Context, commit pglogrepl.LSN, table decoder.OtherTable, inWAL tableset.Name) (tableset.Decision, *outbox.Snapshot, error)
	// Secrets returns each table's keys for checking the signatures of logical messages, by table OID. If a table's keys can't
	// be read, the table is omitted.
	Secrets(ctx context.Context, tables []outbox.Table) (map[uint32]event.Proof, *outbox.Snapshot, error)
	// MarkDeferred asks for the table's deferred events to be published. These are events that the SQL function outbox_emit has
	// saved in outbox_relay_deferred, because no slot was ready for them.
	MarkDeferred(ctx context.Context, table outbox.Table) error
}

// Tracer is told of each event that this session has stored or parked. It must not block, and must not keep a reference to the event.
type Tracer interface {
	Done(e *event.Event, stream string, sequence uint64, sent, at time.Time, reason string)
}
