package pipeline

import (
	"context"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/decoder"
	"outbox-relay/internal/base/route"
	"outbox-relay/internal/rowversion"
	"outbox-relay/internal/store/rowread"
	"outbox-relay/internal/store/skipped"
	"outbox-relay/internal/store/tableset"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
	"outbox-relay/sink"
)

// Sender publishes events to JetStream, and reports their outcomes to a Listener. Its methods are documented at sink.Chain.
type Sender interface {
	Publish(ctx context.Context, index uint64, e *event.Event) error
	PassedOver(ctx context.Context, index uint64, commit pglogrepl.LSN) error
	Flush()
	Drain(context.Context) error
	Fits(*event.Event) error
	Refresh(context.Context) error
	LargestEvent() int
}

// Listener receives the sender's results. Pass it to sink.Client.NewSessionSender.
type Listener = *publisher

// The pipeline runs no SQL itself. It uses the interfaces below, which must be safe for concurrent use. If ctx ends during a
// call, the call may still take effect.

// Journal writes the pipeline's decisions to Postgres. The outcomes of events are not passed here: it reads them from the tracker.
type Journal interface {
	// Hurry asks for the outcomes to be recorded at once, and doesn't wait for that.
	Hurry()
	// AnswerMark reports that the pipeline has read a marker that a waiting command wrote to WAL (postgres.WriteMark). The
	// checkpoint should pass end as soon as possible.
	AnswerMark(end pglogrepl.LSN)
	// Skip records a row or message that is neither published nor parked. Call it before passing any later position to the tracker.
	Skip(skipped.Skip)
	// CheckCommit refuses a commit LSN that is far past the end of WAL.
	CheckCommit(context.Context, pglogrepl.LSN) error
	// BeginBatch records which rows of the table are published next. It must return before any of them is sent.
	BeginBatch(context.Context, record.TableBatch) error
	// ResumeBatch is BeginBatch for a batch that an earlier session has recorded.
	ResumeBatch(context.Context, record.TableBatch) error
}

// StreamJournal records in Postgres which streams the relay uses, and whether other clients publish to them.
type StreamJournal interface {
	// NoteForeign records that the stream has foreign messages.
	NoteForeign(context.Context) error
	// NotePublisher records that another client published after our event at the given sequence. hasReturned is true if that
	// also happened after an earlier event.
	NotePublisher(ctx context.Context, after uint64) (hasReturned bool, _ error)
	// ForgetForeignAt clears the record of NoteForeign once the checkpoint has reached the sequence.
	ForgetForeignAt(sequence uint64)
	// NoteOthers records a subject on which other clients publish and the relay doesn't. An empty subject says that they have stopped.
	NoteOthers(ctx context.Context, subject string) error
	// NoteStream notes that a stream has acknowledged an event. It returns before that is written.
	NoteStream(name string)
	// NoteMapping notes that a stream has acknowledged a subject that is not in its configuration, as after a subject mapping in NATS.
	NoteMapping(route.Mapping)
	// WhileClaimed runs read, and then returns an error if another session has claimed the checkpoint.
	WhileClaimed(ctx context.Context, read func(context.Context) error) error
}

// Rows reads rows of the outbox. The ids of one call belong to one table. States and Read return
// errclass.ErrPostponed if the rows of that table are left to a later backfill.
type Rows interface {
	// AwaitVisible waits until the rows of a transaction are visible.
	AwaitVisible(ctx context.Context, xid uint32) error
	// States returns the states of the rows that exist.
	States(ctx context.Context, ids []string, isReplay bool) (map[string]outbox.RowState, error)
	// Read reads the rows of a prefix of ids, and returns the prefix's length n. The map omits deleted rows, and those whose
	// events are already stored.
	Read(ctx context.Context, ids []string, largestEvent int, isReplay bool) (rows map[string]*outbox.Row, n int, err error)
	// Columns filters names down to the columns that exist in the table of the event with this id.
	Columns(id string, names []string) []string
	// Fill reads columns of an event from its row, once that is visible.
	Fill(ctx context.Context, e *event.Event, columns []string) error
	// HasFailed reports whether an event is recorded as failed.
	HasFailed(ctx context.Context, e *event.Event) (bool, error)
	// IsParkedByHand reports whether an operator has parked the event with the park command.
	IsParkedByHand(ctx context.Context, e *event.Event) (bool, error)
	// SampleSubjects returns the subjects of some recent and pending rows.
	SampleSubjects(context.Context, sink.MessageConfig) ([]rowread.SubjectSample, error)
	// FailsAlone reports whether an error concerns only one of several tables.
	FailsAlone(error) bool
}

// CommittedRows reads the current content of rows, for OUTBOX_FOLLOW=rows. Only the reader's goroutine calls it.
type CommittedRows interface {
	// Read reads the wanted rows of one table in order, until their size reaches bytes. Unless xid is 0, it first waits until
	// that transaction is visible.
	Read(ctx context.Context, wanted rowread.Wanted, xid uint32, largestEvent, bytes int) (*rowread.Page, error)
	// WriteChanges stores the versions of changed rows before they are sent, and deletes those of recorded events.
	WriteChanges(ctx context.Context, changes rowread.Changes, recorded rowread.Span) error
	// HoldIfReverted reports whether a row is pending only because a trigger has reverted the relay's update. If so, it
	// excludes the row from sweeps.
	HoldIfReverted(ctx context.Context, id string, version rowversion.Version) (bool, error)
}

// BacklogList is the durable list of the rows that a backfill publishes.
type BacklogList interface {
	// AwaitSnapshot waits until the recorder sees every row that the snapshot sees. Otherwise a row could seem to be
	// missing when its outcome is recorded.
	AwaitSnapshot(context.Context, outbox.Snapshot) error
	// Add appends a batch of ids to the list. The list is not used before Complete.
	Add(context.Context, checkpoint.BacklogPart) error
	// Complete records that the list is complete. unread names the tables that couldn't be read, and need a later backfill.
	Complete(ctx context.Context, rows int, unread []string) error
	// RowsLeft counts the rows that are still to be published.
	RowsLeft(context.Context) (int, error)
	// Next returns the next part to publish. It has no ids if none is left.
	Next(context.Context) (checkpoint.BacklogPart, error)
	// Finish ends the backfill.
	Finish(context.Context) error
}

// Catalog answers questions about tables. Each method first waits until the transaction xid is visible. Some also return a
// snapshot: the answer can be reused for every transaction that is visible in it.
type Catalog interface {
	// Decide returns how to handle an event from a table that this session doesn't know.
	Decide(ctx context.Context, xid uint32, table decoder.OtherTable, inWAL tableset.Name) (tableset.Decision, *outbox.Snapshot, error)
	// Secrets returns the keys with which the tables' logical messages are signed, by table OID. It omits those that it can't read.
	Secrets(ctx context.Context, xid uint32, tables []outbox.Table) (map[uint32]event.Proof, *outbox.Snapshot, error)
	// MarkDeferred reports that outbox_emit has put events for the table into outbox_relay_deferred, so that they get moved to WAL.
	MarkDeferred(ctx context.Context, xid uint32, table outbox.Table) error
}

// Tracer is told of each event that this session has stored or parked. It must not block, or keep a reference to the event.
type Tracer interface {
	Done(e *event.Event, stream string, sequence uint64, sent, at time.Time, reason string)
}
