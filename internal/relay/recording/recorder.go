package recording

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/decoder"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/telemetry"
	"outbox-relay/sink/window"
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
	// tracker holds each event until its outcome is written to Postgres. It also computes which LSN is safe to confirm.
	tracker *checkpoint.Tracker
	// guard checks synchronous_standby_names before each confirmation.
	guard StandbyGuard
	// slotStats estimates the age of unread WAL.
	slotStats *telemetry.SlotStats

	// rounds moves the checkpoint and the slot forward.
	rounds rounds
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
	standbySlots standbySlots
	// urgent is the channel that wakes the recorder before its pause has ended. It has a buffer of one.
	urgent chan struct{}
	// shared holds the values that other goroutines read through the method State.
	shared sharedState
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
	// CheckSetting reads synchronous_standby_names over the connection, and reports a problem if it matches the relay.
	CheckSetting(context.Context, *pgx.Conn) (postgres.StandbyNames, error)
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
	// IsStreamInDoubt reports whether the stream may have lost messages without the relay knowing yet. ConfirmDelay then starts again.
	IsStreamInDoubt func() bool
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
	r := &Recorder{
		conn:      connection{db: c.DB, loans: make(chan loan), probes: make(chan loan), activity: c.Activity},
		report:    c.Report,
		tracker:   c.Tracker,
		guard:     c.Guard,
		slotStats: c.SlotStats,
		rows:      newRowWriter(c.DB, c.Report),
		marks:     newOtherMarks(c.Report, c.Earlier),
		changed:   changedRows{},
		skips:     newSkipLog(c.Report, incidents),
		unread:    unreadLog{set: newUnreadSet(c.UnreadInserts), earlierEnd: c.Earlier.End},
		incidents: incidents,
		deferred:  deferredEvents{report: c.Report, due: map[uint32]dueTable{}, added: make(chan struct{}, 1)},
		urgent:    make(chan struct{}, 1),
	}
	ports := roundPorts{r}
	r.rounds = rounds{
		reader:          ports,
		writer:          ports,
		observer:        ports,
		slot:            c.Slot,
		isStreamInDoubt: c.IsStreamInDoubt,
		outbox:          c.Outbox,
		tracker:         c.Tracker,
		shared:          &r.shared,
		at:              recordedAt{position: c.Checkpoint.Position, confirm: c.Checkpoint.Confirmed},
		earlierEnd:      earlierEnd,
		confirms:        confirmations{delay: c.ConfirmDelay},
		publication:     publication{fingerprint: c.Checkpoint.Publication},
		pacing:          pacing{marksSoon: c.DB.Table.Columns.FollowsRows},
	}
	return r
}

// Run records finished events in Postgres until ctx ends. If it returns an error, the session must end without confirming
// another LSN. To request an orderly restart of the session instead, Run calls stopReading.
func (r *Recorder) Run(ctx context.Context, stopReading context.CancelCauseFunc) error {
	r.rounds.stop = stopReading
	for {
		w, err := r.awaitRound(ctx)
		if err != nil {
			return err
		}
		r.rounds.pacing.begin(w, time.Now())
		full, err := r.attemptRound(ctx)
		if err != nil {
			return err
		}
		r.rounds.pacing.last = time.Now()
		if full {
			r.wake()
		}
	}
}

// awaitRound waits until the next round is due, and returns the reason. While it waits, it runs the SQL that other goroutines have
// submitted through Do and Probe.
func (r *Recorder) awaitRound(ctx context.Context) (work, error) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		w := r.rounds.findWork(time.Now())
		left := time.Until(r.rounds.pacing.nextRound(w))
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
			if !time.Now().Before(r.rounds.pacing.nextRound(w)) {
				return w, nil
			}
		}
	}
}

// Hurry wakes the recorder, and shortens its pauses until all events that were read so far are recorded. Hurry doesn't wait for
// that. Safe for concurrent use.
func (r *Recorder) Hurry() {
	r.rounds.hurry()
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
		full, err = r.rounds.runRound(ctx)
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

// Flush records and confirms all finished events before the session stops. The argument "drained" says that this session has no
// event in flight.
//
// If no message of this or an earlier session can still reach the stream, Flush also records a clean stop. That tells the next
// session that the stream has no event beyond the checkpoint.
func (r *Recorder) Flush(ctx context.Context, drained bool) error {
	for {
		isFlushed, err := query(ctx, r, func(ctx context.Context, _ *endpoints.Database) (bool, error) {
			r.incidents.endPauses()
			return r.rounds.runLastRound(ctx, drained)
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
