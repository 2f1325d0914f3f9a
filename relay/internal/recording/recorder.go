// Package recording writes the outcomes of events to Postgres together with the checkpoint, and confirms LSNs to the
// slot. It owns a session's SQL connection, and runs the statements that the pipeline needs.
package recording

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/decoder"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/problem"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
	"outbox-relay/recovery"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/relay/internal/errclass"
	"outbox-relay/relay/internal/telemetry"
	"outbox-relay/sink/window"
)

const (
	recordLimit  = 4096            // events recorded by one statement, at most
	idleInterval = 5 * time.Second // between two checkpoints that record no event and only confirm an LSN
	// ownNoise is how much WAL follows from our own checkpoint: the background writer logs the running
	// transactions, and Postgres writes checkpoints of its own. So little WAL is no reason to confirm again
	// while the outbox is idle: each confirmation would cause the next, and an idle database would never
	// come to rest.
	ownNoise = 1 << 10
)

// Recorder writes outcomes to Postgres together with the checkpoint, and confirms LSNs to the slot. It runs
// in its own goroutine, so that publishing never waits for a commit. It owns the SQL connection of the
// session and lends it to the other parts. Its fields belong to that goroutine, or to whoever has borrowed
// the connection, except urgent, awaitedEvents, mark, foreignUntil, skips, streams and shared.
type Recorder struct {
	conn      connection // lent by do
	report    telemetry.Reporter
	outbox    recovery.Outbox      // says whether rows show their outcomes
	tracker   *checkpoint.Tracker  // has the outcomes to record, and says which LSN is safe then
	wal       Slot                 // sends the confirmed LSN
	guard     StandbyGuard         // checks synchronous_standby_names before each confirmation
	slotStats *telemetry.SlotStats // dates WAL

	// at is where the checkpoint is.
	at recordedAt
	// earlierEnd is the LSN before which events may have copies of earlier sessions on their way; 0: none may.
	earlierEnd pglogrepl.LSN
	// batch is the batch from the table that is being published, or was last. Its Done counts the rows that are
	// recorded.
	batch record.TableBatch
	// confirms holds the LSNs that are recorded and not confirmed yet.
	confirms confirmations
	release  walRelease
	// rows writes the outcomes to the table, and keeps those that could not be written.
	rows *rowWriter
	// marks reports rows that others have marked.
	marks *otherMarks
	// changed reports rows that differ from their messages.
	changed changedRows
	// skips has the rows and messages that were skipped. Other goroutines add to it.
	skips *skipLog
	// streams has the streams that have acknowledged events. The sender adds to it.
	streams streamNames
	// hasNotedEmitted says that noteEmitted has done its work.
	hasNotedEmitted bool
	// deferred drains the table in which outbox_emit keeps events.
	deferred     deferredEvents
	publication  publication
	standbySlots standbySlots
	// stop ends the reading, with a cause; set by Run.
	stop context.CancelCauseFunc
	// urgent receives when a round is wanted at once. It has room for one, so nobody waits to ask.
	urgent chan struct{}
	// foreignUntil is the sequence at which the checkpoint may forget foreign messages; 0: there is none. The chain sets it.
	foreignUntil atomic.Uint64
	// awaitedEvents is the tracker's count of events at the last Hurry.
	awaitedEvents atomic.Uint64
	// mark is the end of the last mark that was read. A checkpoint passes it at once, however little WAL that confirms.
	mark   atomic.Uint64
	pacing pacing
	// shared is read by other goroutines.
	shared sharedState
}

// recordedAt is where the durable checkpoint is.
type recordedAt struct {
	position event.Position // every event up to it is recorded
	confirm  pglogrepl.LSN  // the highest LSN in the checkpoint: the slot is never confirmed beyond it
	ownEnd   pglogrepl.LSN  // where WAL ended in the first round after our last write; 0: there was none yet
	written  time.Time      // when we last wrote the checkpoint; zero: not in this session
}

// Slot is the session that reads from the replication slot.
type Slot interface {
	// Confirm lets Postgres remove the WAL before an LSN.
	Confirm(pglogrepl.LSN)
	// ReportHandled tells Postgres that the relay doesn't lag before an LSN.
	ReportHandled(pglogrepl.LSN)
}

// StandbyGuard protects the application's commits while the slot moves.
type StandbyGuard interface {
	// CheckSetting reads synchronous_standby_names over the connection, and reports whether it matches the relay.
	CheckSetting(context.Context, *pgx.Conn) (matches bool, err error)
}

// Config has the parts that a recorder uses, and the point at which its session starts.
type Config struct {
	DB        *endpoints.Database // the recorder owns it while it runs
	Report    telemetry.Reporter
	Outbox    recovery.Outbox
	Tracker   *checkpoint.Tracker
	Slot      Slot
	Guard     StandbyGuard
	SlotStats *telemetry.SlotStats
	Activity  *telemetry.Activity // shows the present use of the connection

	Checkpoint   record.Checkpoint // as the session has claimed it
	Earlier      window.InTransit  // the events that earlier sessions may have sent
	ConfirmDelay time.Duration     // between recording an LSN and confirming it
}

// New returns the recorder of a session. Nothing runs before Run.
func New(c Config) *Recorder {
	c.DB.Store.TakeMarkedByOthers() // the start can record an outcome twice
	var earlierEnd pglogrepl.LSN
	if c.Earlier.Events > 0 && !c.DB.Tables.Interim { // an interim session has waited for them
		earlierEnd = c.Earlier.End
	}
	return &Recorder{
		earlierEnd: earlierEnd,
		conn:       connection{db: c.DB, loans: make(chan loan), activity: c.Activity}, report: c.Report, outbox: c.Outbox,
		tracker: c.Tracker, wal: c.Slot, guard: c.Guard, slotStats: c.SlotStats,
		at:          recordedAt{position: c.Checkpoint.Position, confirm: c.Checkpoint.Confirmed},
		confirms:    confirmations{delay: c.ConfirmDelay},
		rows:        newRowWriter(c.DB, c.Report),
		marks:       newOtherMarks(c.Report, c.Earlier),
		changed:     changedRows{},
		pacing:      pacing{marksSoon: c.DB.Table.Columns.FollowsRows},
		skips:       newSkipLog(c.Report),
		deferred:    deferredEvents{report: c.Report, due: map[uint32]dueTable{}, added: make(chan struct{}, 1)},
		publication: publication{fingerprint: c.Checkpoint.Publication}, urgent: make(chan struct{}, 1),
	}
}

// Run records until ctx ends. An error ends the session, which closes the replication connection without
// confirming any more; a Postgres that is shutting down waits for that. The recorder calls stopReading if the session
// is to drain and then to restart.
func (r *Recorder) Run(ctx context.Context, stopReading context.CancelCauseFunc) error {
	r.stop = stopReading
	for {
		w, err := r.awaitRound(ctx)
		if err != nil {
			return err
		}
		r.pacing.begin(w, time.Now())
		full, err := r.attemptRound(ctx)
		if err != nil {
			return err
		}
		r.pacing.last = time.Now()
		if full {
			r.wake()
		}
	}
}

// awaitRound lends the connection until the next round is due, and returns the reason for it.
func (r *Recorder) awaitRound(ctx context.Context) (work, error) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		w := r.findWork()
		left := time.Until(r.pacing.nextRound(w))
		ready := r.tracker.Ready()
		if w == fewOutcomes { // the tracker doesn't say when they are many
			left = min(left, gatherPause)
			ready = nil
		}
		timer.Reset(left)
		select {
		case <-ctx.Done():
			return w, context.Cause(ctx)
		case l := <-r.conn.loans:
			r.conn.serveLoan(ctx, l)
		case <-r.urgent:
			return awaitedWork, nil
		case <-ready:
		case <-timer.C:
			if !time.Now().Before(r.pacing.nextRound(w)) {
				return w, nil
			}
		}
	}
}

// findWork returns the most pressing reason for a round.
func (r *Recorder) findWork() work {
	hasOutcomes := r.tracker.Ended()
	mark := pglogrepl.LSN(r.mark.Load())
	added, recorded := r.tracker.Progress()
	switch {
	case hasOutcomes && r.shared.outcomesInvisible.Load():
		return dueWork
	case hasOutcomes && recorded < r.awaitedEvents.Load(), r.isMarkUnrecorded(mark, r.tracker.Safe()), r.awaitsComparison(mark):
		return awaitedWork
	case hasOutcomes && added-recorded >= manyEvents:
		return dueWork
	case hasOutcomes:
		return fewOutcomes
	case r.at.ownEnd == 0:
		return dueWork
	}
	return noWork
}

// isMarkUnrecorded reports whether the checkpoint is before the mark, and can move toward it.
func (r *Recorder) isMarkUnrecorded(mark, safe pglogrepl.LSN) bool {
	return r.at.confirm < mark && r.at.confirm < safe
}

// Hurry asks for a round at once, and for more until the events that were read so far are recorded. It doesn't wait. Safe for
// concurrent use.
func (r *Recorder) Hurry() {
	added, _ := r.tracker.Progress()
	for awaited := r.awaitedEvents.Load(); awaited < added && !r.awaitedEvents.CompareAndSwap(awaited, added); {
		awaited = r.awaitedEvents.Load()
	}
	r.wake()
}

// wake asks for one round at once. Safe for concurrent use.
func (r *Recorder) wake() {
	select {
	case r.urgent <- struct{}{}:
	default:
	}
}

// attemptRound makes one round. An error that may pass doesn't end the session while the connection holds:
// publishing continues, and only the confirmed LSN stays where it is. full says that there may be more to
// record.
func (r *Recorder) attemptRound(ctx context.Context) (full bool, err error) {
	err = r.conn.use(ctx, func() (err error) {
		full, err = r.runRound(ctx)
		return err
	})
	switch {
	case err == nil:
		r.shared.refused.Store(false)
		r.report.Board.Clear(problem.RecordingRefused, "")
		return full, nil
	case ctx.Err() != nil:
		return false, context.Cause(ctx)
	case r.mustEnd(err):
		return false, r.conn.db.ExplainSchema(ctx, err)
	}
	r.shared.refused.Store(true)
	r.report.Board.Raise(problem.RecordingRefused, "", "error", err)
	return false, wait.For(ctx, checkEvery)
}

// mustEnd reports whether an error on the connection ends the session. Only the recorder's goroutine may call it.
func (r *Recorder) mustEnd(err error) bool {
	class := errclass.Of(err)
	return r.conn.db.SQL.IsClosed() || !class.Is(errclass.Transient) || class.Is(errclass.EndsSession)
}

// runRound reads the database's state in a new snapshot, confirms the LSNs that earlier rounds have recorded, and then
// records the next outcomes.
//
// The order matters: an LSN is confirmed only in a snapshot that was taken after its checkpoint was committed,
// and that shows the publication unchanged. Otherwise inserts that the publication has skipped could be
// confirmed, and the slot would not give them again.
func (r *Recorder) runRound(ctx context.Context) (full bool, err error) {
	db := r.conn.db
	began := r.at.position
	state, err := r.confirmRecorded(ctx)
	if err != nil {
		return false, err
	}
	r.shared.walEnd.Store(uint64(state.WALEnd))
	r.shared.replicated.Store(state.Standbys != outbox.NoStandbys)
	r.watchStandbySlots(state)
	if r.at.ownEnd == 0 {
		r.at.ownEnd = state.WALEnd
	}
	batch, full := r.nextBatch(state)
	if len(batch.Items) > 0 && batch.Position.Commit >= state.WALEnd {
		return false, fmt.Errorf("%w: a visible transaction commits at %s, but WAL ends at %s", decoder.ErrMalformed, batch.Position.Commit, state.WALEnd)
	}
	if err := r.skips.write(ctx, db); err != nil { // after nextBatch, so that it has every skip that the batch passes
		return false, err
	}
	if err := r.noteEmitted(ctx, batch.Items); err != nil {
		return false, err
	}
	if err := r.streams.write(ctx, db, r.report.Board); err != nil {
		return false, err
	}
	isDue := len(batch.Items) > 0 || batch.Last != nil || r.isMarkUnrecorded(pglogrepl.LSN(r.mark.Load()), batch.Safe) || r.isWorthConfirming(batch)
	if !isDue && batch.Safe > r.at.confirm {
		isDue, err = r.release.isDue(ctx, db, state, r.at)
	}
	if isDue {
		err = r.recordBatch(ctx, batch)
	}
	if err != nil {
		return false, err
	}
	r.wal.ReportHandled(r.tracker.Safe())
	r.shared.outcomesInvisible.Store(len(batch.Items) == 0 && r.tracker.Ended())
	r.shared.walAge.Store(int64(r.slotStats.WALAge(state.WALEnd, r.tracker.Safe())))
	r.marks.countNew(db, began)
	r.changed.report(r.report.Board, r.tracker.Safe())
	return full, nil
}

// nextBatch returns the outcomes that the next statement can record. full says that there may be more. In a table that
// is partitioned by time, a batch ends where its ids would reach too many partitions.
func (r *Recorder) nextBatch(state outbox.State) (b tracker.Batch, full bool) {
	limit := cmp.Or(r.rows.refusals.limit, recordLimit)
	b = r.tracker.Batch(limit, state.Snapshot.Visible)
	n := len(b.Items)
	if table := r.conn.db.Table; table.ByTime || table.Several() {
		ids := make([]string, n)
		for i, item := range b.Items {
			ids[i] = strings.TrimSuffix(string(item.ID), event.MessageID("", r.batch.Run))
		}
		if near := table.Reach(ids); near < n {
			return r.tracker.Batch(near, state.Snapshot.Visible), true
		}
	}
	return b, n >= limit
}

// isWorthConfirming reports whether to write a checkpoint only to confirm an LSN: rarely, and not for WAL
// that our own checkpoints have caused.
func (r *Recorder) isWorthConfirming(b tracker.Batch) bool {
	return b.Safe > r.at.confirm && b.Safe > r.at.ownEnd+ownNoise && time.Since(r.at.written) >= idleInterval
}

// recordBatch makes the batch durable. If Postgres refuses its rows, it may return without having written it: a
// smaller batch is then tried at once.
func (r *Recorder) recordBatch(ctx context.Context, b tracker.Batch) error {
	advance := checkpoint.Advance{Position: r.at.position, Sequence: b.Sequence, Confirm: b.Safe, Keep: r.confirms.delay}
	if b.Last != nil {
		advance.MessageID = new(string(b.Last))
	}
	items := b.Items
	if len(items) > 0 {
		advance.Position = b.Position
		advance.Batch = r.batchStep(items)
	}
	if advance.Batch.Rows > 0 && r.batch.Run != "" {
		items = withRowIDs(items, r.batch.Run) // a replay, too, publishes a row that was still pending
	}
	written, err := r.rows.recordOutcomes(ctx, advance, items)
	if err != nil {
		return err
	}
	if !written {
		r.wake()
		return nil
	}
	if db := r.conn.db; !db.Table.Columns.FollowsRows { // otherwise the sweep publishes them
		r.changed.note(db.Store.TakeChanged(), items, pglogrepl.LSN(r.shared.walEnd.Load()))
	}
	now := time.Now()
	r.at = recordedAt{position: advance.Position, confirm: max(r.at.confirm, b.Safe), written: now}
	if r.pacing.nextSpare().After(now) { // events keep coming, so no round is spent on finding the end of this write
		r.at.ownEnd = pglogrepl.LSN(r.shared.walEnd.Load())
	}
	r.batch.Done += advance.Batch.Rows
	r.tracker.Recorded(b)
	r.confirms.add(b.Safe, now)
	if len(b.Items) > 0 {
		r.shared.recorded.Store(true)
	}
	return r.forgetForeign(ctx, b.Sequence)
}

// forgetForeign clears the checkpoint's note of foreign messages if they have lapsed at its sequence.
func (r *Recorder) forgetForeign(ctx context.Context, sequence uint64) error {
	until := r.foreignUntil.Load()
	if until == 0 || sequence < until {
		return nil
	}
	err := r.conn.db.Store.ForgetForeign(ctx)
	if err == nil {
		r.foreignUntil.CompareAndSwap(until, 0)
	}
	return err
}

// walSlack is how far a commit may be past the last known end of WAL before CheckCommit asks Postgres.
const walSlack = 1 << 30

// CheckCommit refuses a commit LSN that is far past the end of WAL. A damaged LSN must not get into messages,
// which would then not match their events. It keeps the LSN for State. Safe for concurrent use.
func (r *Recorder) CheckCommit(ctx context.Context, commit pglogrepl.LSN) error {
	r.shared.lastCommit.Store(uint64(commit))
	if uint64(commit) < r.shared.walEnd.Load()+walSlack {
		return nil
	}
	return r.Do(ctx, func(ctx context.Context, db *endpoints.Database) error {
		state, err := db.Table.Now(ctx, db.SQL)
		if err != nil {
			return err
		}
		if commit >= state.WALEnd {
			return fmt.Errorf("%w: a transaction commits at %s, but WAL ends at %s", decoder.ErrMalformed, commit, state.WALEnd)
		}
		r.shared.walEnd.Store(uint64(state.WALEnd))
		return nil
	})
}

// batchStep returns how far the items take the batch from the table. Nothing of the slot is published before the whole batch is
// recorded.
func (r *Recorder) batchStep(items []tracker.Item) checkpoint.BatchStep {
	left := len(r.batch.Left())
	if left == 0 {
		return checkpoint.BatchStep{}
	}
	return checkpoint.BatchStep{Source: r.batch.Source, Rows: len(items), Last: len(items) == left}
}

// Flush records and confirms everything that has an outcome, for a stop. drained says that nothing else is
// in flight. If the session has also passed all that earlier ones may have sent, nothing can be stored beyond the checkpoint,
// and the stop is marked as clean.
func (r *Recorder) Flush(ctx context.Context, drained bool) error {
	for {
		left := 0
		err := r.Do(ctx, func(ctx context.Context, db *endpoints.Database) error {
			if !r.publication.changed {
				r.publication.compared = time.Time{} // a stop doesn't wait for that
			}
			if _, err := r.runRound(ctx); err != nil {
				return err
			}
			left = len(r.tracker.Batch(1, func(uint32) bool { return true }).Items)
			if r.confirms.delay == 0 && !r.publication.changed { // otherwise the slot stays back, also over a stop
				left += len(r.confirms.pending)
			}
			if left == 0 && drained && r.tracker.Safe() >= r.earlierEnd {
				return db.Store.MarkCleanStop(ctx)
			}
			return nil
		})
		switch {
		case err != nil:
			return fmt.Errorf("record the last outcomes: %w", err)
		case left == 0:
			return nil
		}
		if err := wait.For(ctx, 10*time.Millisecond); err != nil {
			return err
		}
	}
}
