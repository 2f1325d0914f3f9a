package relay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/decoder"
	"outbox-relay/internal/tableset"
	"outbox-relay/internal/wait"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
	"outbox-relay/recovery"
	"outbox-relay/replication"
)

const (
	recordLimit  = 4096                  // events recorded by one statement, at most
	recordPause  = 50 * time.Millisecond // between two statements that are not full, so that events gather
	idleInterval = 5 * time.Second       // between two checkpoints that record no event and only confirm an LSN
	checkEvery   = time.Second           // between two looks at Postgres while there is nothing to record
	// ownNoise is how much WAL follows from our own checkpoint: the background writer logs the running
	// transactions, and Postgres writes checkpoints of its own. So little WAL is no reason to confirm again
	// while the outbox is idle: each confirmation would cause the next, and an idle database would never
	// come to rest.
	ownNoise = 1 << 10
)

// recorder writes outcomes to Postgres together with the checkpoint, and confirms LSNs to the slot. It runs
// in its own goroutine, so that publishing never waits for a commit. It owns the SQL connection of the
// session and lends it to the other parts. Its fields belong to that goroutine, or to whoever has borrowed
// the connection, except urgent, foreignUntil and seen.
type recorder struct {
	conn    connection // lent by do
	report  reports
	outbox  recovery.Outbox      // says whether rows show what was published
	tracker *checkpoint.Tracker  // says what can be recorded, and which LSN is safe then
	wal     *replication.Session // sends the confirmed LSN
	guard   *syncGuard           // checks synchronous_standby_names before each confirmation
	vitals  *vitals              // reads the slot's state over the same connection

	// at is where the checkpoint is.
	at recordedAt
	// batch is the batch from the table that is being published, or was last. Its Done counts what is
	// recorded.
	batch record.TableBatch
	// confirms holds the LSNs that are recorded and not confirmed yet.
	confirms confirmations
	// rows writes the outcomes to the table, and keeps what could not be written.
	rows rowWriter
	// marks reports rows that others have marked.
	marks otherMarks
	// columnsChecked is when watchColumns last read the catalog.
	columnsChecked time.Time
	// skips has the rows and messages that were skipped. Other goroutines add to it.
	skips *skipLog
	// deferred drains the table in which outbox_emit keeps events.
	deferred deferredEvents
	// attached finds new partitions, whose rows never came through the slot.
	attached    attached
	publication publication
	// stop ends the reading, with a cause; set by session.run.
	stop context.CancelCauseFunc
	// urgent receives when a round is wanted at once. It has room for one, so nobody waits to ask.
	urgent chan struct{}
	// foreignUntil is the sequence at which the checkpoint may forget foreign messages; 0: there is none. The chain sets it.
	foreignUntil atomic.Uint64
	// seen is what others ask of the recorder.
	seen seen
}

// publication is what the session knows of its publication.
type publication struct {
	fingerprint string    // under which the session reads; if it changes, inserts may have been missed
	compared    time.Time // when that was last compared with the present one
	changed     bool      // whether they differed
	counted     time.Time // when the tables that it lacks were last counted
}

// recordedAt is where the durable checkpoint is.
type recordedAt struct {
	position event.Position // every event up to it is recorded
	confirm  pglogrepl.LSN  // the highest LSN in the checkpoint: the slot is never confirmed beyond it
	ownEnd   pglogrepl.LSN  // where WAL ended at the first look after our last write; 0: not looked yet
	written  time.Time      // when we last wrote the checkpoint; zero: not in this session
}

// seen is what the recorder shows to other goroutines. Safe for concurrent use.
type seen struct {
	walEnd      atomic.Uint64 // where WAL ended at the last look
	walAge      atomic.Int64  // WAL.Age at the last look
	replicated  atomic.Bool   // at the last look, Postgres sent only what its standbys had
	rowsWaiting atomic.Int64  // outcomes that could not be written to their rows yet
	recorded    atomic.Bool   // an event was recorded, so the role had the rights for it
	refused     atomic.Bool   // Postgres refuses to record, and the recorder keeps trying
	barred      atomic.Bool   // events have an outcome, and their transaction isn't visible yet
	awaits      atomic.Bool   // somebody waits in visible for a transaction
}

// newRecorder returns the recorder of a session that starts at from. Nothing runs before run.
func newRecorder(e *ends, from start, tracker *checkpoint.Tracker, vitals *vitals) *recorder {
	cp := from.checkpoint
	e.db.store.TakeMarkedByOthers() // the start can record an outcome twice
	return &recorder{
		conn: connection{db: e.db, loans: make(chan loan)}, report: e.report, outbox: e.outbox(),
		tracker: tracker, wal: from.wal, vitals: vitals,
		at:          recordedAt{position: cp.Position, confirm: cp.Confirmed},
		confirms:    confirmations{delay: e.config.ConfirmDelay},
		rows:        newRowWriter(e.db, e.report),
		marks:       newOtherMarks(e.report, from),
		skips:       newSkipLog(e.report),
		deferred:    deferredEvents{report: e.report, due: map[uint32]dueTable{}},
		publication: publication{fingerprint: cp.Publication}, urgent: make(chan struct{}, 1),
	}
}

// run records until ctx ends. An error ends the session, which closes the replication connection without
// confirming any more; a Postgres that is shutting down waits for that.
func (r *recorder) run(ctx context.Context) error {
	tick := time.NewTicker(checkEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case l := <-r.conn.loans:
			r.conn.serve(ctx, l)
			continue
		case <-r.urgent:
		case <-r.tracker.Ready():
		case <-tick.C:
		}
		full, err := r.attempt(ctx)
		if err != nil {
			return err
		}
		if err := r.rest(ctx, full); err != nil {
			return err
		}
	}
}

// rest waits for recordPause before the next round, so that events gather. It returns early if somebody
// asks for a round or borrows the connection, and at once if there is more than one statement's worth to
// record.
func (r *recorder) rest(ctx context.Context, full bool) error {
	if full {
		r.hurry()
		return nil
	}
	timer := time.NewTimer(recordPause)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-r.urgent:
		r.hurry()
	case l := <-r.conn.loans:
		r.conn.serve(ctx, l)
	case <-timer.C:
		if r.confirms.due(time.Now()) && r.comparing() || r.seen.barred.Load() {
			r.hurry()
		}
	}
	return nil
}

// hurry asks for a round at once, and doesn't wait for it. Safe for concurrent use.
func (r *recorder) hurry() {
	select {
	case r.urgent <- struct{}{}:
	default:
	}
}

// do lends the connection to f, which runs in the recorder's goroutine, and returns its error. If ctx ends
// first, do returns and f may still be running: the caller must not read what f writes to then. f must not
// call do. Safe for concurrent use.
func (r *recorder) do(ctx context.Context, f func(context.Context, *database) error) error {
	l := loan{do: f, done: make(chan error, 1)}
	select {
	case r.conn.loans <- l:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	select {
	case err := <-l.done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// waits reports whether events wait for a transaction that is committed but not visible yet. Safe for
// concurrent use.
func (r *recorder) waits() bool { return r.seen.barred.Load() || r.seen.awaits.Load() }

// visible lends the connection to f once the rows of the transaction xid are visible. With synchronous
// standbys the walsender sends a transaction before other sessions see it, and its rows would seem to be
// missing.
func (r *recorder) visible(ctx context.Context, xid uint32, f func(context.Context, *database) error) error {
	defer r.seen.awaits.Store(false)
	for {
		seen := false
		err := r.do(ctx, func(ctx context.Context, db *database) error {
			state, err := db.table.Now(ctx, db.sql)
			if seen = err == nil && state.Snapshot.Visible(xid); !seen {
				return err
			}
			return f(ctx, db)
		})
		if err != nil || seen {
			return err
		}
		r.seen.awaits.Store(true)
		if err := wait.For(ctx, 10*time.Millisecond); err != nil {
			return err
		}
	}
}

// attempt makes one round. An error that may pass doesn't end the session while the connection holds:
// publishing continues, and only the confirmed LSN stays where it is. full says that there may be more to
// record.
func (r *recorder) attempt(ctx context.Context) (full bool, err error) {
	err = r.conn.use(func() (err error) {
		if full, err = r.round(ctx); err == nil {
			var more bool
			more, err = r.deferred.emit(ctx, r.conn.db)
			full = full || more
		}
		return err
	})
	switch {
	case err == nil:
		r.seen.refused.Store(false)
		r.report.causes.refused.Over("Postgres records outcomes again")
		return full, nil
	case ctx.Err() != nil:
		return false, context.Cause(ctx)
	case r.conn.db.sql.IsClosed() || !passes(err) || errors.Is(err, checkpoint.ErrSuperseded) || errors.Is(err, checkpoint.ErrNotReplicated) || errors.Is(err, errMissed):
		return false, r.conn.db.explainSchema(ctx, err)
	}
	r.seen.refused.Store(true)
	r.report.causes.refused.Again("Postgres refuses to record outcomes: publishing continues, but the slot doesn't advance", "error", err)
	return false, wait.For(ctx, checkEvery)
}

// round looks at the database in a new snapshot, confirms what earlier rounds have recorded, and then
// records what can be recorded now.
//
// The order matters: an LSN is confirmed only after a look at the database that began after its checkpoint was committed,
// and that found the publication unchanged. Otherwise inserts that the publication has skipped could be
// confirmed, and the slot would not give them again.
func (r *recorder) round(ctx context.Context) (full bool, err error) {
	db, began := r.conn.db, r.at.position
	state, err := r.confirm(ctx)
	if err != nil {
		return false, err
	}
	r.seen.walEnd.Store(uint64(state.WALEnd))
	r.seen.replicated.Store(state.Standbys != outbox.NoStandbys)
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
	if len(batch.Items) > 0 || batch.Last != nil || r.worthConfirming(batch) {
		if err := r.record(ctx, batch); err != nil {
			return false, err
		}
	}
	r.seen.barred.Store(len(batch.Items) == 0 && r.tracker.Ended())
	r.seen.walAge.Store(int64(r.vitals.age(state.WALEnd, r.tracker.Safe())))
	if err := r.vitals.look(ctx, db.table, db.sql, r.tracker.Safe); err != nil {
		return false, err
	}
	if err := r.watchPartitions(ctx, state); err != nil {
		return false, err
	}
	if err = r.rows.sweep(ctx); err == nil {
		err = r.marks.check(ctx, db, began)
	}
	r.seen.rowsWaiting.Store(int64(r.rows.leftovers.waiting))
	return full, err
}

// comparing reports whether the next round compares the publication's fingerprint. Reading it costs more than the rest of a round,
// and the more, the more tables there are, so most rounds don't. LSNs wait for one that does. While nothing happens there is a round
// every checkEvery, which can come a little early.
func (r *recorder) comparing() bool {
	return time.Since(r.publication.compared) >= checkEvery-recordPause
}

// confirm looks at the database, and confirms what was recorded before if the publication is unchanged.
func (r *recorder) confirm(ctx context.Context) (outbox.State, error) {
	db, began := r.conn.db, time.Now()
	if !r.comparing() {
		return db.table.Now(ctx, db.sql)
	}
	if _, err := r.guard.checkSetting(ctx, db.sql); err != nil {
		return outbox.State{}, err
	}
	state, err := db.table.State(ctx, db.sql)
	if err == nil {
		err = r.watchTables(ctx)
	}
	if err == nil {
		r.publication.changed, err = r.publicationChanged(ctx, state)
	}
	if err != nil {
		return state, err
	}
	now := time.Now()
	r.publication.compared = now.Add(9 * now.Sub(began)) // what takes long, as with a table that can't be used yet, comes less often
	if r.publication.changed {                           // what has an outcome is recorded all the same
		return state, nil
	}
	safe, err := r.confirms.take(now, state)
	if safe > 0 {
		r.wal.Confirm(safe)
	}
	return state, err
}

// errMissed says that inserts may have bypassed the slot while the relay ran. The next session publishes
// them from the table.
var errMissed = errors.New("the slot may have missed events: publishing them from the table")

// publicationChanged reports whether inserts may have been skipped, because the publication isn't the one that the session began
// with. It then ends the reading, since the next session publishes them from the table. The error is final: the rows don't show
// which ones.
func (r *recorder) publicationChanged(ctx context.Context, state outbox.State) (bool, error) {
	db := r.conn.db
	if state.Publication == r.publication.fingerprint {
		return false, nil
	}
	// migrate extends the column list, which passes nothing over, and carries the fingerprint in the
	// checkpoint over in the same transaction.
	cp, err := db.store.Read(ctx)
	if err != nil {
		return false, err
	}
	if cp.Publication == state.Publication && state.Publication != "" {
		r.publication.fingerprint = state.Publication
		return false, nil
	}
	err = db.checkSchema(ctx)
	if err == nil {
		_, err = r.outbox.PublicationChanged()
	}
	switch {
	case err != nil:
		return true, err
	case db.tables.Roster != nil: // the next start reports whether events may have been missed
		r.stop(tableset.ErrChanged)
	default:
		r.stop(errMissed)
	}
	return true, nil
}

// nextBatch returns what the next statement can record. full says that there may be more. In a table that
// is partitioned by time, a batch ends where its ids would reach too many partitions.
func (r *recorder) nextBatch(state outbox.State) (b tracker.Batch, full bool) {
	limit := cmp.Or(r.rows.refusals.limit, recordLimit)
	b = r.tracker.Batch(limit, state.Snapshot.Visible)
	n := len(b.Items)
	if table := r.conn.db.table; table.ByTime || table.Several() {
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

// worthConfirming reports whether to write a checkpoint only to confirm an LSN: rarely, and not for WAL
// that our own checkpoints have caused.
func (r *recorder) worthConfirming(b tracker.Batch) bool {
	return b.Safe > r.at.confirm && b.Safe > r.at.ownEnd+ownNoise && time.Since(r.at.written) >= idleInterval
}

// record makes the batch durable. If Postgres refuses its rows, it may return without having written it: a
// smaller batch is then tried at once.
func (r *recorder) record(ctx context.Context, b tracker.Batch) error {
	advance := checkpoint.Advance{Position: r.at.position, Sequence: b.Sequence, Confirm: b.Safe, Keep: r.confirms.delay}
	if b.Last != nil {
		advance.MessageID = new(string(b.Last))
	}
	items := b.Items
	if len(items) > 0 {
		advance.Position = b.Position
		advance.Batch = r.step(items)
	}
	if advance.Batch.Source == record.Replay {
		items = withRowIDs(items, r.batch.Run) // a row that was still pending is published now
	}
	written, err := r.rows.record(ctx, advance, items)
	if err != nil {
		return err
	}
	if !written {
		r.hurry()
		return nil
	}
	now := time.Now()
	r.at = recordedAt{position: advance.Position, confirm: max(r.at.confirm, b.Safe), written: now}
	r.batch.Done += advance.Batch.Rows
	r.tracker.Recorded(b)
	r.confirms.add(b.Safe, now)
	if len(b.Items) > 0 {
		r.seen.recorded.Store(true)
	}
	return r.forgetForeign(ctx, b.Sequence)
}

// forgetForeign clears the checkpoint's note of foreign messages if they have lapsed at its sequence.
func (r *recorder) forgetForeign(ctx context.Context, sequence uint64) error {
	until := r.foreignUntil.Load()
	if until == 0 || sequence < until {
		return nil
	}
	err := r.conn.db.store.ForgetForeign(ctx)
	if err == nil {
		r.foreignUntil.CompareAndSwap(until, 0)
	}
	return err
}

// walSlack is how far a commit may be past the last known end of WAL before checkCommit asks Postgres.
const walSlack = 1 << 30

// checkCommit refuses a commit LSN that is far past the end of WAL. A damaged LSN must not get into messages,
// which would then not match their events. Safe for concurrent use.
func (r *recorder) checkCommit(ctx context.Context, commit pglogrepl.LSN) error {
	if uint64(commit) < r.seen.walEnd.Load()+walSlack {
		return nil
	}
	return r.do(ctx, func(ctx context.Context, db *database) error {
		state, err := db.table.Now(ctx, db.sql)
		if err != nil {
			return err
		}
		if commit >= state.WALEnd {
			return fmt.Errorf("%w: a transaction commits at %s, but WAL ends at %s", decoder.ErrMalformed, commit, state.WALEnd)
		}
		r.seen.walEnd.Store(uint64(state.WALEnd))
		return nil
	})
}

// step returns how far the items take the batch from the table. Nothing of the slot is published before the whole batch is
// recorded.
func (r *recorder) step(items []tracker.Item) checkpoint.BatchStep {
	left := len(r.batch.Left())
	if left == 0 {
		return checkpoint.BatchStep{}
	}
	return checkpoint.BatchStep{Source: r.batch.Source, Rows: len(items), Last: len(items) == left}
}

// flush records and confirms everything that has an outcome, for a stop. drained says that nothing else is
// in flight: then nothing can be stored beyond the checkpoint, and the stop is marked as clean.
func (r *recorder) flush(ctx context.Context, drained bool) error {
	for {
		left := 0
		err := r.do(ctx, func(ctx context.Context, db *database) error {
			if !r.publication.changed {
				r.publication.compared = time.Time{} // a stop doesn't wait for that
			}
			if _, err := r.round(ctx); err != nil {
				return err
			}
			left = len(r.tracker.Batch(1, func(uint32) bool { return true }).Items)
			if r.confirms.delay == 0 && !r.publication.changed { // otherwise the slot stays back, also over a stop
				left += len(r.confirms.pending)
			}
			if left == 0 && drained {
				return db.store.MarkCleanStop(ctx)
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
