// Package recording writes each event's outcome (stored, parked or skipped) to Postgres together with the checkpoint, and
// confirms LSNs to the slot. It owns a session's SQL connection, and runs the statements that the pipeline needs.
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
	// recordLimit is the most events that one statement records.
	recordLimit = 4096
	// idleInterval is the minimum time between two checkpoints that only advance the LSN, without any event.
	idleInterval = 5 * time.Second
	// ownNoise is how many bytes of new WAL the recorder ignores while there are no events. Each write of the relay's
	// checkpoint makes Postgres's background processes write a little more WAL. Confirming that WAL would take another
	// checkpoint write, and so on, and the database would never be idle.
	ownNoise = 1 << 10
)

// Recorder writes each event's outcome (stored, parked or skipped) to Postgres together with the checkpoint, and confirms LSNs
// to the slot. It runs in its own goroutine, so that publishing never waits for a commit. It owns the session's SQL connection,
// which other components use through the method Do.
//
// Only that goroutine, including the functions passed to Do, may use the fields. The exceptions are r.urgent, r.awaitedEvents,
// r.mark, r.foreignUntil, r.skips, r.streams and r.shared.
type Recorder struct {
	// conn is the SQL connection. Other goroutines use it through Do.
	conn   connection
	report telemetry.Reporter
	// outbox holds the settings that determine whether events that the slot has missed can be published from the table instead.
	outbox recovery.Outbox
	// tracker holds the events that are not recorded yet, and says which LSN is safe to confirm once they are.
	tracker *checkpoint.Tracker
	// wal sends confirmed LSNs to Postgres.
	wal Slot
	// guard checks synchronous_standby_names before each confirmation.
	guard StandbyGuard
	// slotStats estimates the age of unread WAL.
	slotStats *telemetry.SlotStats

	// at is the position of the checkpoint in Postgres.
	at recordedAt
	// earlierEnd is the LSN below which an earlier session may have sent events that could still reach the stream. It is 0 if
	// there are none.
	earlierEnd pglogrepl.LSN
	// batch is the latest batch of rows that are published from the table instead of the slot, as in a backfill. batch.Done is
	// how many of them are recorded in Postgres.
	batch record.TableBatch
	// confirms is the queue of LSNs that are in the checkpoint, but not yet confirmed to the slot.
	confirms confirmations
	release  walRelease
	// rows is the writer that marks rows as published or failed. It saves the updates that it can't make yet for later.
	rows *rowWriter
	// marks is the detector for rows that another program, such as a poller, has marked as published.
	marks *otherMarks
	// changed is the set of rows that differ from their published messages, and may have to be reported.
	changed changedRows
	// skips is the queue of skipped rows and messages that are still to be recorded. Other goroutines add to it.
	skips *skipLog
	// streams is the list of streams that have acknowledged events. The sender adds to it.
	streams streamNames
	// hasNotedEmitted is true once this session has recorded that the application uses outbox_emit.
	hasNotedEmitted bool
	// deferred is the job that moves waiting events of outbox_emit from outbox_relay_deferred to WAL.
	deferred     deferredEvents
	publication  publication
	standbySlots standbySlots
	// stop is the function that makes the pipeline stop reading from the slot. It is set by Run.
	stop context.CancelCauseFunc
	// urgent is the channel that wakes the recorder before its pause has ended. It has a buffer of one.
	urgent chan struct{}
	// foreignUntil says when to clear the checkpoint's flag "the stream contains another publisher's messages": once the
	// checkpoint reaches this stream sequence. 0 means to keep the flag. The sender's goroutine sets this field.
	foreignUntil atomic.Uint64
	// awaitedEvents makes the recorder use shorter pauses until this many of the session's events are recorded. Hurry sets it.
	awaitedEvents atomic.Uint64
	// mark is the LSN that a command such as `outbox-relay wait` has asked the relay to reach. The recorder advances the
	// checkpoint to this LSN without the usual pauses.
	mark   atomic.Uint64
	pacing pacing
	// shared holds the values that other goroutines read through the method State.
	shared sharedState
}

// recordedAt describes the checkpoint that was last written to Postgres.
type recordedAt struct {
	// position is the position up to which every event is recorded.
	position event.Position
	// confirm is the checkpoint's LSN. The slot is never confirmed beyond it.
	confirm pglogrepl.LSN
	// ownEnd is where WAL ended just after the relay's last checkpoint write, or 0 if that isn't known yet. It keeps an idle
	// relay from writing a checkpoint merely to confirm the WAL of the previous one.
	ownEnd pglogrepl.LSN
	// written is when this session last wrote the checkpoint, or zero if it hasn't.
	written time.Time
}

// Slot reports the relay's progress to Postgres over the replication connection.
type Slot interface {
	// Confirm lets Postgres remove the WAL before an LSN.
	Confirm(pglogrepl.LSN)
	// ReportHandled tells Postgres that the relay has processed WAL up to an LSN, without releasing that WAL.
	ReportHandled(pglogrepl.LSN)
}

// StandbyGuard keeps the relay's confirmations from delaying the application's synchronous commits. See housekeeping.SyncGuard.
type StandbyGuard interface {
	// CheckSetting reads synchronous_standby_names over the connection, and reports whether it matches the relay.
	CheckSetting(context.Context, *pgx.Conn) (matches bool, err error)
}

// Config holds the dependencies of a Recorder, and the state from which its session starts.
type Config struct {
	// DB is the SQL connection. While the recorder runs, nobody else may use it directly.
	DB        *endpoints.Database
	Report    telemetry.Reporter
	Outbox    recovery.Outbox
	Tracker   *checkpoint.Tracker
	Slot      Slot
	Guard     StandbyGuard
	SlotStats *telemetry.SlotStats
	// Activity is where the recorder reports that it is using the connection.
	Activity *telemetry.Activity

	// Checkpoint is the checkpoint at the start of the session.
	Checkpoint record.Checkpoint
	// Earlier describes the events that previous sessions may have sent, and that could still be on their way to the stream.
	Earlier window.InTransit
	// ConfirmDelay is the time between recording an LSN and confirming it to the slot.
	ConfirmDelay time.Duration
}

// New returns the recorder of a session. Nothing runs before Run.
func New(c Config) *Recorder {
	// Reset the count of rows that another program has marked as published, to avoid a false alarm. During startup, the relay
	// can meet rows that it has marked itself, and these are wrongly included in the count.
	c.DB.Store.TakeMarkedByOthers()
	var earlierEnd pglogrepl.LSN
	// Remember if an earlier session's messages can still reach the stream. In an interim session (one that only recovers from
	// a crash), they can't: its startup has already waited for them.
	if c.Earlier.Events > 0 && !c.DB.Tables.Interim {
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

// Run records finished events in Postgres until ctx ends. If it returns an error, the session must end without confirming
// another LSN. To request an orderly restart of the session instead, Run calls stopReading.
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

// awaitRound waits until runRound is due again, and returns the reason. Meanwhile it runs other goroutines' functions on the connection.
func (r *Recorder) awaitRound(ctx context.Context) (work, error) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		w := r.findWork()
		left := time.Until(r.pacing.nextRound(w))
		ready := r.tracker.Ready()
		// Only a few events are ready, so the pause may be long. It must end early if many more pile up. Nothing signals that, so poll.
		if w == fewOutcomes {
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

// findWork returns the most urgent reason for the recorder to run, which determines how long it pauses first.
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

// isMarkUnrecorded reports whether the checkpoint is behind the mark, and can advance now. The mark is the LSN that a command
// such as `outbox-relay wait` has asked the relay to reach. The second argument is the highest LSN to which the checkpoint may
// advance.
func (r *Recorder) isMarkUnrecorded(mark, safe pglogrepl.LSN) bool {
	return r.at.confirm < mark && r.at.confirm < safe
}

// Hurry wakes the recorder, and shortens its pauses until all events that were read so far are recorded. Hurry doesn't wait for
// that. Safe for concurrent use.
func (r *Recorder) Hurry() {
	added, _ := r.tracker.Progress()
	for awaited := r.awaitedEvents.Load(); awaited < added && !r.awaitedEvents.CompareAndSwap(awaited, added); {
		awaited = r.awaitedEvents.Load()
	}
	r.wake()
}

// wake ends the recorder's current or next pause early. Safe for concurrent use.
func (r *Recorder) wake() {
	select {
	case r.urgent <- struct{}{}:
	default:
	}
}

// attemptRound runs one round of confirming LSNs and recording events. It returns true if there may be more events to record.
//
// If the round fails with a transient error and the connection is still open, it normally just reports the problem. Publishing
// then continues, and the next round tries again.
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

// runRound confirms to the slot the LSNs that earlier rounds have written to the checkpoint. It then records the next finished events.
//
// An LSN is never confirmed in the round that records it. If somebody alters the publication, Postgres can silently omit
// inserts, and confirming past them would lose them. So a snapshot taken after the checkpoint's commit must first show that the
// publication is unchanged.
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
	// Every skipped row or message must be recorded before the checkpoint passes it. So write them only now that the batch is
	// fixed. An earlier write could miss one that was skipped in between.
	if err := r.skips.write(ctx, db); err != nil {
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

// nextBatch returns the finished events that the next statement can record, and whether there may be more. If the table is
// partitioned by time, it shortens the batch so that the statement doesn't touch too many partitions.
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

// isWorthConfirming reports whether to write a checkpoint without events, only to release WAL. That happens at most once per
// idleInterval, and never for WAL that our own checkpoint has caused.
func (r *Recorder) isWorthConfirming(b tracker.Batch) bool {
	return b.Safe > r.at.confirm && b.Safe > r.at.ownEnd+ownNoise && time.Since(r.at.written) >= idleInterval
}

// recordBatch writes the batch's results and the new checkpoint to Postgres. If Postgres refuses to change one of the rows,
// recordBatch may return nil without having written anything. The recorder then tries a smaller batch at once.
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
		// In a replay or sweep, the items hold message ids, which have a suffix. Marking the rows as published needs the plain row ids.
		items = withRowIDs(items, r.batch.Run)
	}
	written, err := r.rows.recordOutcomes(ctx, advance, items)
	if err != nil {
		return err
	}
	if !written {
		r.wake()
		return nil
	}
	// Remember rows that were updated after their insert, to warn that the update wasn't published. OUTBOX_FOLLOW=rows needs no
	// warning, since it publishes such rows again.
	if db := r.conn.db; !db.Table.Columns.FollowsRows {
		r.changed.note(db.Store.TakeChanged(), items, pglogrepl.LSN(r.shared.walEnd.Load()))
	}
	now := time.Now()
	r.at = recordedAt{position: advance.Position, confirm: max(r.at.confirm, b.Safe), written: now}
	// After a checkpoint write, the recorder normally runs an extra query to learn where WAL now ends. Under steady load, save
	// that query and use the last known value.
	if r.pacing.nextSpare().After(now) {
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

// forgetForeign clears the checkpoint's flag "the stream contains another publisher's messages". It does so only once the
// checkpoint has reached the sequence that was passed to ForgetForeignAt.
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

// CheckCommit returns an error for a commit LSN that is far past the end of WAL. A corrupted LSN must not get into a message's
// headers, or the message would not match its event after a crash. CheckCommit also saves the LSN as State.LastCommit. Safe for
// concurrent use.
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

// batchStep returns the progress that the items make in the current batch of table rows. While a batch is unfinished, all items
// belong to it, since nothing else is published meanwhile.
func (r *Recorder) batchStep(items []tracker.Item) checkpoint.BatchStep {
	left := len(r.batch.Left())
	if left == 0 {
		return checkpoint.BatchStep{}
	}
	return checkpoint.BatchStep{Source: r.batch.Source, Rows: len(items), Last: len(items) == left}
}

// Flush records and confirms all finished events before the session stops. Pass true if no event is in flight any more.
//
// Flush then also records a clean stop, which tells the next session that the stream has no event beyond the checkpoint. It
// doesn't record one if an earlier session's message could still reach the stream.
func (r *Recorder) Flush(ctx context.Context, drained bool) error {
	for {
		left := 0
		err := r.Do(ctx, func(ctx context.Context, db *endpoints.Database) error {
			if !r.publication.changed {
				// Make runRound check the publication now, instead of waiting until the next check is due.
				r.publication.compared = time.Time{}
			}
			if _, err := r.runRound(ctx); err != nil {
				return err
			}
			left = len(r.tracker.Batch(1, func(uint32) bool { return true }).Items)
			// Also keep looping until all recorded LSNs are confirmed to the slot. Don't if they are withheld on purpose,
			// because OUTBOX_CONFIRM_DELAY is set or the publication has changed.
			if r.confirms.delay == 0 && !r.publication.changed {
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
