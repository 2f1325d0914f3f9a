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
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
	"outbox-relay/recovery"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/relay/internal/errclass"
	"outbox-relay/relay/internal/telemetry"
	"outbox-relay/sink/window"
)

const (
	// recordLimit is the maximum number of events whose outcomes are written in one statement.
	recordLimit = 4096
	// idleInterval is the minimum time between two checkpoints that only advance the LSN, without any event.
	idleInterval = 5 * time.Second
	// ownNoise is how many bytes of new WAL the recorder ignores while there are no events. Each write of the relay's
	// checkpoint makes Postgres's background processes write a little more WAL. Confirming that WAL would take another
	// checkpoint write, and so on, and the database would never be idle.
	ownNoise = 1 << 10
)

// Recorder writes each event's outcome (stored, parked or skipped) to Postgres together with the checkpoint, and confirms LSNs
// to the slot. It runs in its own goroutine, so that publishing can continue during these writes. It owns the session's SQL
// connection, which other components use through the method Do.
//
// Only the recorder's goroutine may use the mutable fields. Functions passed to Do run in that goroutine. Channels, atomics and
// values with their own mutex are exempt from this rule.
type Recorder struct {
	// conn is the SQL connection. Other goroutines use it through Do.
	conn   connection
	report telemetry.Reporter
	// outbox holds settings for the case that the slot has missed events. They determine whether the relay can publish those
	// events from the table.
	outbox recovery.Outbox
	// tracker holds each event until its outcome is written to Postgres. It also computes which LSN is safe to confirm.
	tracker *checkpoint.Tracker
	// wal sends confirmed LSNs to Postgres.
	wal Slot
	// guard checks synchronous_standby_names before each confirmation.
	guard StandbyGuard
	// slotStats estimates the age of unread WAL.
	slotStats *telemetry.SlotStats

	// at is the position of the checkpoint in Postgres.
	at recordedAt
	// earlierEnd is non-zero if an earlier session's messages could still be on their way to the stream. All of their events
	// committed before this LSN.
	earlierEnd pglogrepl.LSN
	// batch is the latest batch of rows that are published from the table instead of the slot, as in a backfill. batch.Done is
	// how many of them are recorded in Postgres.
	batch record.TableBatch
	// confirms is the queue of LSNs that are in the checkpoint, but not yet confirmed to the slot.
	confirms confirmations
	release  walRelease
	// rows is the writer that marks rows as published or failed. If a row can't be updated now, the writer tries again later.
	rows *rowWriter
	// marks is the detector for rows that another program, such as a poller, has marked as published.
	marks *otherMarks
	// changed tracks rows that seem to have been updated after their insert, so that the relay can warn about them.
	changed   changedRows
	incidents *incidentLog
	// skips is the queue of skipped rows and messages that are still to be recorded. Other goroutines add to it.
	skips  *skipLog
	unread unreadLog
	// lockWaits counts how long locks on single tables have held up all tables. Only the goroutine that reads the slot uses it.
	lockWaits wait.Allowance
	// streams is the list of streams that have acknowledged events. The sender adds to it.
	streams streamNames
	// hasNotedEmitted is true once this session has recorded that the application uses outbox_emit.
	hasNotedEmitted bool
	// deferred moves events from the table outbox_relay_deferred to WAL, so that the slot delivers them.
	deferred     deferredEvents
	publication  publication
	standbySlots standbySlots
	// stop is the function that makes the pipeline stop reading from the slot. It is set by Run.
	stop context.CancelCauseFunc
	// urgent is the channel that wakes the recorder before its pause has ended. It has a buffer of one.
	urgent chan struct{}
	// foreignUntil is the stream sequence that was passed to ForgetForeignAt, or 0. When the checkpoint reaches this sequence,
	// the recorder clears the flag "the stream contains another publisher's messages". The sender's goroutine sets this field.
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
	// ownEnd is the end of WAL just after the relay's last checkpoint write, or 0 if that isn't known yet. An idle relay
	// ignores WAL up to here. Otherwise the WAL from each checkpoint write would trigger another write.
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
	// UnreadInserts is the checkpoint's record of that name at the start of the session.
	UnreadInserts map[uint32]provenance.UnreadInserts
	// ConfirmDelay is the time between recording an LSN and confirming it to the slot.
	ConfirmDelay time.Duration
}

// New returns the recorder of a session. Nothing runs before Run.
func New(c Config) *Recorder {
	// Reset the count of rows that another program has marked as published, to avoid a false alarm. During startup, the relay
	// can meet rows that it has marked itself, and these are wrongly included in the count.
	c.DB.Store.TakeMarkedByOthers()
	var earlierEnd pglogrepl.LSN
	// Set earlierEnd if an earlier session's messages could still reach the stream. A session that only recovers from a crash
	// (Interim) doesn't need it, having waited for these messages at startup.
	if c.Earlier.Events > 0 && !c.DB.Tables.Interim {
		earlierEnd = c.Earlier.End
	}
	incidents := newIncidentLog(c.Report.Board)
	return &Recorder{
		earlierEnd: earlierEnd,
		conn:       connection{db: c.DB, loans: make(chan loan), probes: make(chan loan), activity: c.Activity}, report: c.Report, outbox: c.Outbox,
		tracker: c.Tracker, wal: c.Slot, guard: c.Guard, slotStats: c.SlotStats,
		at:          recordedAt{position: c.Checkpoint.Position, confirm: c.Checkpoint.Confirmed},
		confirms:    confirmations{delay: c.ConfirmDelay},
		rows:        newRowWriter(c.DB, c.Report),
		marks:       newOtherMarks(c.Report, c.Earlier),
		changed:     changedRows{},
		pacing:      pacing{marksSoon: c.DB.Table.Columns.FollowsRows},
		skips:       newSkipLog(c.Report, incidents),
		unread:      unreadLog{set: newUnreadSet(c.UnreadInserts), earlierEnd: c.Earlier.End},
		incidents:   incidents,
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
		// Wake up regularly during this long pause, to check whether enough events have piled up for an early write. No channel
		// signals that.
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
		case l := <-r.conn.probes:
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

// isMarkUnrecorded reports whether the checkpoint should advance for a waiting command, such as `outbox-relay wait`. The
// argument "mark" is the LSN that the command waits for. The argument "safe" is the highest LSN that the checkpoint can advance
// to now.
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
// It returns only errors that must end the session (see mustEnd). Any other error is reported as a problem, and the next round tries again.
func (r *Recorder) attemptRound(ctx context.Context) (full bool, err error) {
	err = r.conn.use(ctx, func() (err error) {
		full, err = r.runRound(ctx)
		return err
	})
	switch {
	case err == nil:
		r.conn.lockWait.end()
		r.shared.refused.Store(false)
		r.report.Board.Clear(problem.RecordingRefused, "")
		return full, nil
	case ctx.Err() != nil:
		return false, context.Cause(ctx)
	case r.mustEnd(err):
		return false, r.conn.db.ExplainSchema(ctx, err)
	case postgres.IsLockConflict(err):
		r.conn.lockWait.noteConflict()
	default:
		r.shared.refused.Store(true)
		r.report.Board.Raise(problem.RecordingRefused, "", "error", err)
	}
	return false, wait.For(ctx, checkEvery)
}

// mustEnd reports whether an error on the connection ends the session. Only the recorder's goroutine may call it.
func (r *Recorder) mustEnd(err error) bool {
	class := errclass.Of(err)
	return r.conn.db.SQL.IsClosed() || !class.Is(errclass.Transient) || class.Is(errclass.EndsSession)
}

// runRound first confirms to the slot the LSNs that earlier rounds have written to the checkpoint. Then it records the next
// finished events.
//
// Confirming waits for a later round because of a safety check. If somebody alters the publication, Postgres can silently omit
// inserts, and advancing the slot would lose those events. So the relay must first check that the publication is unchanged, in
// a snapshot taken after the checkpoint's commit.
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
	// Record skipped rows and messages before the checkpoint passes them. This must come after nextBatch. Otherwise the batch
	// could include a newer skip that isn't recorded yet.
	if err := r.skips.write(ctx, db); err != nil {
		return false, err
	}
	r.unread.removeFinished(db.Table, batch.Items, r.batch.Run)
	if err := r.unread.write(ctx, db); err != nil {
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
	r.reportChangedRows()
	return full, r.incidents.write(ctx, db)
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

// isWorthConfirming reports whether to advance the checkpoint although there are no events, so that the slot can release WAL.
// This happens at most once per idleInterval. WAL from the relay's own last checkpoint write doesn't count.
func (r *Recorder) isWorthConfirming(b tracker.Batch) bool {
	return b.Safe > r.at.confirm && b.Safe > r.at.ownEnd+ownNoise && time.Since(r.at.written) >= idleInterval
}

// planAdvance returns how the checkpoint moves with the batch, and the batch's outcomes with the ids of their rows.
func (r *Recorder) planAdvance(b tracker.Batch) (checkpoint.Advance, []tracker.Item) {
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
		// This batch's message ids are row ids with a suffix, as in a replay. Strip the suffix, so that the rows can be found
		// and marked as published.
		items = withRowIDs(items, r.batch.Run)
	}
	return advance, items
}

// recordBatch writes the batch's results and the new checkpoint to Postgres. If Postgres refuses to change one of the rows,
// recordBatch may return nil without having written anything. The recorder then tries a smaller batch at once.
func (r *Recorder) recordBatch(ctx context.Context, b tracker.Batch) error {
	advance, items := r.planAdvance(b)
	written, err := r.rows.recordOutcomes(ctx, advance, items)
	if err != nil {
		return err
	}
	if !written {
		r.wake()
		return nil
	}
	// With OUTBOX_FOLLOW=inserts, an update of a row is not published. Remember the updated rows, in order to warn about them.
	if db := r.conn.db; !db.Table.Columns.FollowsRows {
		r.changed.note(db.Store.TakeChanged(), items, pglogrepl.LSN(r.shared.walEnd.Load()))
	}
	now := time.Now()
	r.at = recordedAt{position: advance.Position, confirm: max(r.at.confirm, b.Safe), written: now}
	// Under steady load, use the last known end of WAL. Leaving ownEnd at 0 would make the recorder run an extra query for the exact value.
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

// walSlack is CheckCommit's tolerance in bytes. If a commit LSN exceeds the last known end of WAL by this much, CheckCommit
// asks Postgres for the current end.
const walSlack = 1 << 30

// CheckCommit returns an error if a commit LSN is far past the end of WAL, and so must be corrupted. The LSN goes into message
// headers, and crash recovery relies on it to recognize the messages.
//
// CheckCommit also saves the LSN as State.LastCommit. Safe for concurrent use.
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

// batchStep returns how far the given finished events advance r.batch, the current batch of rows from the table. Nothing else
// is published during such a batch, so each event counts as one of its rows.
func (r *Recorder) batchStep(items []tracker.Item) checkpoint.BatchStep {
	left := len(r.batch.Left())
	if left == 0 {
		return checkpoint.BatchStep{}
	}
	return checkpoint.BatchStep{Source: r.batch.Source, Rows: len(items), Last: len(items) == left}
}

// Flush records and confirms all finished events before the session stops. The argument "drained" says that this session has no
// event in flight.
//
// If no message of this or an earlier session can still reach the stream, Flush also records a clean stop. That tells the next
// session that the stream has no event beyond the checkpoint.
func (r *Recorder) Flush(ctx context.Context, drained bool) error {
	for {
		var isFlushed, isClean bool
		err := r.Do(ctx, func(ctx context.Context, db *endpoints.Database) error {
			if !r.publication.changed {
				// Make runRound check the publication now, instead of waiting until the next check is due.
				r.publication.compared = time.Time{}
			}
			r.incidents.endPauses()
			if _, err := r.runRound(ctx); err != nil {
				return err
			}
			isFlushed, isClean = r.judgeStop(drained)
			if isClean {
				return db.Store.MarkCleanStop(ctx)
			}
			return nil
		})
		switch {
		case err != nil:
			return fmt.Errorf("record the last outcomes: %w", err)
		case isFlushed:
			return nil
		}
		if err := wait.For(ctx, 10*time.Millisecond); err != nil {
			return err
		}
	}
}

// judgeStop reports whether Flush has nothing left to record or confirm, and whether it may then record a clean stop.
func (r *Recorder) judgeStop(drained bool) (isFlushed, isClean bool) {
	hasOutcomes := len(r.tracker.Batch(1, func(uint32) bool { return true }).Items) > 0
	// Confirmations are held back on purpose if OUTBOX_CONFIRM_DELAY is set or the publication has changed.
	mustConfirm := len(r.confirms.pending) > 0 && r.confirms.delay == 0 && !r.publication.changed
	isFlushed = !hasOutcomes && !mustConfirm
	return isFlushed, isFlushed && drained && r.tracker.Safe() >= r.earlierEnd
}
