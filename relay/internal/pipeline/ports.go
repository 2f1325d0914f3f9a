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

// Sender takes events to JetStream, and reports their outcomes to a Listener. sink.Chain has the contracts of its methods.
type Sender interface {
	Publish(ctx context.Context, index uint64, e *event.Event) error
	PassedOver(ctx context.Context, index uint64, commit pglogrepl.LSN) error
	Flush()
	Drain(context.Context) error
	Fits(*event.Event) error
	Refresh(context.Context) error
	LargestEvent() int
}

// Listener is the side of the pipeline that sink.Client.NewSessionSender needs.
type Listener = *publisher

// The pipeline runs no statement itself. It uses these interfaces, which must be safe for concurrent use. If ctx ends
// during a call, the call may still take effect.

// Journal makes the pipeline's decisions durable. The outcomes of events reach it through the tracker.
type Journal interface {
	// Hurry asks for the outcomes to be recorded at once, and doesn't wait for that.
	Hurry()
	// AnswerMark says that the tracker covers a mark of postgres.WriteMark, for which a command waits.
	AnswerMark(end pglogrepl.LSN)
	// Skip notes a row or message that is neither published nor parked. The tracker must not know a later position yet.
	Skip(skipped.Skip)
	// CheckCommit refuses a commit LSN that is far past the end of WAL.
	CheckCommit(context.Context, pglogrepl.LSN) error
	// BeginBatch records which rows of the table are published next. It must return before any of them is sent.
	BeginBatch(context.Context, record.TableBatch) error
	// ResumeBatch is BeginBatch for a batch that an earlier session has recorded.
	ResumeBatch(context.Context, record.TableBatch) error
}

// StreamJournal records the streams and their other publishers.
type StreamJournal interface {
	// NoteForeign records that the stream has foreign messages.
	NoteForeign(context.Context) error
	// NotePublisher records that another publisher has followed the event at a sequence, and reports whether it has come back.
	NotePublisher(ctx context.Context, after uint64) (hasReturned bool, _ error)
	// ForgetForeignAt clears the record of NoteForeign once the checkpoint has reached the sequence.
	ForgetForeignAt(sequence uint64)
	// NoteOthers records the subject of their own on which others publish; empty: they have stopped.
	NoteOthers(ctx context.Context, subject string) error
	// NoteStream has it recorded that a stream has acknowledged an event. It doesn't wait for that.
	NoteStream(name string)
	// NoteMapping is NoteStream for a stream that has answered a subject that it isn't known to have.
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
	// Read reads the rows of the first n ids. An id without a row, or whose event is known to be stored, is missing.
	Read(ctx context.Context, ids []string, largestEvent int, isReplay bool) (rows map[string]*outbox.Row, n int, err error)
	// Columns returns those of the names that are columns of an event's table.
	Columns(id string, names []string) []string
	// Fill reads columns of an event from its row, once that is visible.
	Fill(ctx context.Context, e *event.Event, columns []string) error
	// HasFailed reports whether an event is recorded as failed.
	HasFailed(ctx context.Context, e *event.Event) (bool, error)
	// IsParkedByHand reports whether an operator has recorded that.
	IsParkedByHand(ctx context.Context, e *event.Event) (bool, error)
	// SampleSubjects returns the subjects of some recent and pending rows.
	SampleSubjects(context.Context, sink.MessageConfig) ([]rowread.SubjectSample, error)
	// FailsAlone reports whether an error concerns only one of several tables.
	FailsAlone(error) bool
}

// CommittedRows reads rows for a relay that follows them. Only the reader's goroutine calls it.
type CommittedRows interface {
	// Read reads rows of the first ids, which belong to one table, until they have so many bytes. It waits until the
	// transaction xid is visible; 0: it doesn't wait.
	Read(ctx context.Context, wanted rowread.Wanted, xid uint32, largestEvent, bytes int) (*rowread.Page, error)
	// WriteChanges stores the versions of changed rows before they are sent, and deletes those of recorded events.
	WriteChanges(ctx context.Context, changes rowread.Changes, recorded rowread.Span) error
	// HoldIfReverted reports whether a row is pending only because the table has undone the relay's mark. It then keeps
	// the sweep from finding the row.
	HoldIfReverted(ctx context.Context, id string, version rowversion.Version) (bool, error)
}

// BacklogList is the durable list of the rows that a backfill publishes.
type BacklogList interface {
	// AwaitSnapshot waits until the recorder sees every row that the snapshot sees. Otherwise a row could seem to be
	// missing when its outcome is recorded.
	AwaitSnapshot(context.Context, outbox.Snapshot) error
	// Add adds a part. The list counts only after Complete.
	Add(context.Context, checkpoint.BacklogPart) error
	// Complete records that the list has all rows, except those of the unread tables.
	Complete(ctx context.Context, rows int, unread []string) error
	// RowsLeft counts the rows that are still to be published.
	RowsLeft(context.Context) (int, error)
	// Next returns the next part to publish. It has no ids if none is left.
	Next(context.Context) (checkpoint.BacklogPart, error)
	// Finish ends the backfill.
	Finish(context.Context) error
}

// Catalog answers questions about tables, as they are once the transaction xid is visible. A snapshot in a result was
// taken before the answer was read, so the answer holds for all transactions that it sees.
type Catalog interface {
	// Decide decides about an event of a table that the session doesn't have.
	Decide(ctx context.Context, xid uint32, table decoder.OtherTable, inWAL tableset.Name) (tableset.Decision, *outbox.Snapshot, error)
	// Secrets returns the readable secrets of the tables, by OID.
	Secrets(ctx context.Context, xid uint32, tables []outbox.Table) (map[uint32]event.Proof, *outbox.Snapshot, error)
	// MarkDeferred has the events emitted that the transaction has deferred for a table.
	MarkDeferred(ctx context.Context, xid uint32, table outbox.Table) error
}

// Tracer gets each event that was sent and stored, or parked for a reason. It must not block or keep the event.
type Tracer interface {
	Done(e *event.Event, stream string, sequence uint64, sent, at time.Time, reason string)
}
