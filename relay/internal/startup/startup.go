// Package startup finds out where a session starts. It gathers the facts, carries out the plan of package recovery,
// and matches the stream with the slot. An adoption changes the same facts by hand.
package startup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/store/rowread"
	"outbox-relay/internal/transit"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
	"outbox-relay/recovery"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/relay/internal/errclass"
	"outbox-relay/replication"
	"outbox-relay/sink/window"
)

// UnrecordedBound is how many events may be stored and not recorded yet. It bounds the events that must be matched
// after a crash. The checkpoint contains it, so a later release can change it.
const UnrecordedBound = 1 << 16

// Point is where a session begins: everything that the parts of a session need to know of earlier ones.
type Point struct {
	WAL                 *replication.Session      // reads from the slot, after the checkpoint
	Confirmed           pglogrepl.LSN             // the slot's confirmed LSN when reading began
	Checkpoint          record.Checkpoint         // as claimed by this session
	Batch               record.TableBatch         // to be finished first; found is then about the rest of this batch
	Found               window.Found              // which of the next events the stream already has
	Unmatched           map[string]window.Message // after a failover or restore, the messages that belong to none of these, by id
	Earlier             window.InTransit          // which of the next events earlier sessions may have sent
	Newcomer            bool                      // see window.Origin
	HasRegularPublisher bool                      // see provenance.Publisher
	// RecordedBefore is the position up to which events have had an outcome before, if the relay has gone back since.
	RecordedBefore event.Position
	TakesOver      bool            // the session makes the first backfill into a stream that others have published to
	Changes        rowread.Changes // that earlier sessions have stored; nil: the relay follows inserts
	Trial          window.Trial    // how the first event of the last session fared when it was sent alone
	// The rows that the slot doesn't deliver, if they are still to be listed; nil: the list exists, or there
	// are none.
	Backlog *outbox.Backlog
}

// opening finds out where a session starts, and creates the slot if necessary. Package recovery makes
// the plan; opening gathers the facts for it and carries it out.
type opening struct {
	conns     *endpoints.Conns
	past      *Past         // of the supervisor, whose goroutine this is
	plan      recovery.Plan // asked for again once this relay holds the slot: only then nobody else changes the facts
	createdAt pglogrepl.LSN // where the slot began that was created here; 0: none was
	from      Point         // the result

	claimed   record.Checkpoint // as it was at the last claim
	arrivals  arrivals          // since the stream was first read
	marked    rowread.Marked    // as it was last read
	namesakes map[string]bool   // the ids that reportNamesakes has logged
}

// Open returns where a session on these connections starts. It holds the slot then. The caller closes the
// backlog, which may be nil.
//
// With backfillAll, a first run also publishes pending rows that have a publication time.
func Open(ctx context.Context, e *endpoints.Conns, past *Past, backfillAll bool) (Point, error) {
	// This comes before the first commit, which may wait for a standby.
	if _, err := endpoints.ReportStandbyNames(ctx, e.DB.SQL, e.Report); err != nil {
		return Point{}, err
	}
	if err := endpoints.ReportReadOnly(ctx, e.DB.SQL, e.Report); err != nil {
		return Point{}, err
	}
	o := &opening{conns: e, past: past, from: Point{Trial: past.Trial}}
	err := o.makeSlot(ctx, backfillAll)
	if err == nil {
		err = o.resume(ctx)
	}
	if err != nil {
		o.from.Backlog.Close()
	}
	return o.from, err
}

// makeSlot creates the slot and the checkpoint in the first run, and recreates a lost slot. Otherwise it
// only checks that a session can start.
func (o *opening) makeSlot(ctx context.Context, backfillAll bool) (err error) {
	// Until the slot is ours, another relay may move slot, checkpoint and stream. So only what slot and
	// checkpoint say about each other counts here. The stream's part is checked in takeSlot.
	facts, err := ReadFacts(ctx, o.conns, o.past)
	if err != nil {
		return err
	}
	if o.plan, err = recovery.Decide(facts); err != nil {
		return err
	}
	if err := o.conns.OpenStream(ctx, facts.Checkpoint); err != nil {
		return err
	}
	o.arrivals = arrivals{after: o.conns.Stream.Last, latest: time.Now()}
	if facts.Checkpoint == nil {
		if err := CheckStreamUnused(ctx, o.conns, o.conns.Stream); err != nil {
			return err
		}
	}
	if facts.Checkpoint == nil && !o.conns.Config.LeavesOldRows && !backfillAll {
		if err := checkOldRows(ctx, o.conns); err != nil {
			return err
		}
	}
	switch o.plan.Action {
	case recovery.Resume:
		// A halted relay takes the slot only once its facts allow a start: the remedy, such as adopt, may need the slot
		// to be free. If another relay moves meanwhile, the worst result is one more attempt.
		if o.past.Halted {
			_, err = decide(ctx, o.conns, o.past)
			return err
		}
	case recovery.Create:
		return o.create(ctx)
	case recovery.Recreate:
		return o.recreate(ctx)
	}
	return nil
}

// checkOldRows stops a first run whose backfill would publish rows that seem to be published already.
func checkOldRows(ctx context.Context, e *endpoints.Conns) error {
	for _, table := range e.DB.Tables.Usable().All() {
		if err := inspect.CheckOldRows(ctx, e.DB.SQL, table); err != nil && !e.DB.FailsAlone(err) {
			return err
		}
	}
	return nil
}

// create writes the checkpoint before it creates the slot. So after a crash in between, the slot is missing
// and the checkpoint says "creating", and the next start continues. In the other order there would be a
// slot without a checkpoint, which could be anybody's. The rows that the slot's snapshot sees are the
// backlog.
func (o *opening) create(ctx context.Context) error {
	e := o.conns
	state, err := e.DB.Table.State(ctx, e.DB.SQL)
	if err != nil {
		return err
	}
	err = e.DB.Store.Create(ctx, record.Checkpoint{SystemID: e.System.ID, Timeline: e.System.Timeline,
		Stream: e.Stream.Name, StreamCreated: e.Stream.Created, Sequence: e.Stream.Last, Publication: state.Publication})
	if err != nil {
		return err
	}
	// If a first run wants the pending rows, its sweep surprises nobody. Only then the checkpoint has never been claimed.
	if !e.Config.LeavesOldRows {
		if err := e.DB.Tables.RecordFollows(ctx, 0); err != nil && !errors.Is(err, checkpoint.ErrSuperseded) {
			return err
		}
	}
	if e.Config.Backfill {
		if o.from.Backlog, err = o.openBacklog(ctx); err != nil {
			return err
		}
	}
	created, err := createSlot(ctx, e)
	if err != nil {
		return err
	}
	o.createdAt = created.Point
	if !e.Config.Backfill {
		return o.reportPending(ctx)
	}
	return o.from.Backlog.Take(ctx, created.Snapshot)
}

// createSlot creates the slot, and reports the transaction that it waits for.
func createSlot(ctx context.Context, e *endpoints.Conns) (created replication.Created, err error) {
	e.Report.Log.Info("creating the slot: this waits for every transaction that is open in the cluster", "slot", e.DB.Table.Slot)
	telling, stop := context.WithCancel(ctx)
	var teller sync.WaitGroup
	teller.Go(func() { reportOpenTransactions(telling, e) })
	created, err = e.Walsender.CreateSlot(ctx, e.DB.Table.Slot, e.Server.Version >= 170000)
	stop()
	teller.Wait()
	e.Report.Board.Clear(problem.SlotAwaitsPrepared, "")
	e.Report.Board.Clear(problem.SlotAwaitsTransaction, "")
	if err == nil {
		e.Report.Log.Info("created the slot", "slot", e.DB.Table.Slot, "lsn", created.Point.String())
	}
	return created, err
}

// reportPending warns about pending rows that are not published because OUTBOX_BACKFILL is false.
func (o *opening) reportPending(ctx context.Context) error {
	e := o.conns
	if m := e.DB.Table.Mapping(); m.ReadOnly && !m.HasMarker() { // no row says that it is pending
		return nil
	}
	pending, err := e.DB.Tables.Usable().HasPending(ctx, e.DB.SQL)
	if pending {
		o.warnOfOldRows()
	}
	return err
}

func (o *opening) warnOfOldRows() {
	e := o.conns
	e.Report.Log.Warn("pending rows from before the slot are not published", "table", e.DB.Table.String(),
		"remedy", "if they need events, run "+fault.Replay+": a later OUTBOX_BACKFILL=true doesn't publish them")
}

// openBacklog opens a connection that will read the backlog. It needs its own, since it holds a snapshot
// while the recorder's connection has to see new rows. With row_security off, a policy that would hide
// rows is an error.
func (o *opening) openBacklog(ctx context.Context) (*outbox.Backlog, error) {
	conn, err := o.conns.ConnectAgain(ctx, "outbox-relay backfill", map[string]string{"row_security": "off"})
	if err != nil {
		return nil, err
	}
	backlog, err := o.conns.DB.Tables.Usable().OpenBacklog(ctx, conn)
	if err != nil {
		endpoints.CloseSQL(conn)
	}
	return backlog, err
}

// reportOpenTransactions names every few seconds the transaction that the creation of the slot waits for.
// It uses the SQL connection until ctx ends, and the caller must not use it meanwhile.
func reportOpenTransactions(ctx context.Context, e *endpoints.Conns) {
	for wait.For(ctx, 5*time.Second) == nil {
		// If the connection is broken, its next user finds that.
		oldest, _ := postgres.FindOldestTransaction(context.WithoutCancel(ctx), e.DB.SQL)
		if oldest == nil {
			continue
		}
		since := "not shown to this role"
		if oldest.Began != nil {
			since = oldest.Began.UTC().Format(time.RFC3339)
		}
		board := e.Report.Board
		if oldest.IsPrepared() {
			board.Withdraw(problem.SlotAwaitsTransaction)
			board.Raise(problem.SlotAwaitsPrepared, "", "slot", e.DB.Table.Slot, "gid", quote.Literal(oldest.GID), "database", oldest.Database,
				"since", since, "remedy", oldest.AdviseEnding())
		} else {
			board.Withdraw(problem.SlotAwaitsPrepared)
			board.Raise(problem.SlotAwaitsTransaction, "", "slot", e.DB.Table.Slot, "pid", oldest.PID, "since", since, "remedy", oldest.AdviseEnding())
		}
	}
}

// resume starts to read from the slot, and finds out where publishing continues: it matches the messages
// after the checkpoint in the stream with the events after it in the slot. It then records that
// publishing begins, before anything is sent.
func (o *opening) resume(ctx context.Context) (err error) {
	e, from := o.conns, &o.from
	if err := o.takeSlot(ctx, 0); err != nil {
		return err
	}
	cp := &from.Checkpoint
	if !o.past.Streamed {
		o.past.Unclean.Store(cp.Bound > 0)
	}
	// This relay holds the slot now, so an earlier session can't have sent an event that commits after the
	// present end of WAL.
	now, err := e.DB.Table.State(ctx, e.DB.SQL)
	if err != nil {
		return err
	}
	if err := o.beginTables(ctx, now.Publication); err != nil {
		return err
	}
	// Only now do the batch's ids have the names of this session's tables.
	if from.Batch, err = e.DB.Store.Batch(ctx); err != nil {
		return err
	}
	if from.Batch.End.Compare(cp.Position) < 0 { // the slot has skipped it, and the checkpoint never moves back
		from.Batch.End = cp.Position
	}
	from.Earlier = window.InTransit{Events: cp.Bound, End: now.WALEnd}
	if o.plan.Left != 0 {
		from.Earlier.End, from.Unmatched = o.plan.Left, map[string]window.Message{}
	}
	if err := o.readMarked(ctx); err != nil {
		return err
	}
	if err := o.match(ctx, now.WALEnd); err != nil {
		return err
	}
	if transit.FollowsCleanStop(cp.Bound, from.Found) {
		e.Client.AllLanded()
	}
	if err := endpoints.InOrder(ctx, o.recordPredecessorsRows, o.preventSecondMarks, o.recordFollows, o.recordGaps, o.recordFacts, o.reopenBacklog); err != nil {
		return err
	}
	if from.Backlog != nil { // an older list lacks the rows that were skipped since, and Begin accepts the publication
		if err := e.DB.Store.BeginBacklog(ctx); err != nil {
			return err
		}
	}
	o.beginAnyStream()
	// A relay that has gone back has more events in the stream after the checkpoint, or on their way there.
	cp.Timeline, cp.Bound, cp.StreamCreated = e.System.Timeline, max(cp.Bound, UnrecordedBound), e.Stream.Created
	if cp.Publication == "" || o.plan.Missed != "" { // accepted as it is, or the rows that it skipped are published now
		cp.Publication = now.Publication
	}
	cp.Confirmed = max(cp.Confirmed, from.Confirmed)
	return e.DB.Store.Begin(ctx, *cp)
}

// takeSlot starts to read from the slot, and then claims the checkpoint. In this order only the relay that
// holds the slot ever claims, so the newest epoch always belongs to the relay that reads.
// skipTo is 0, except for a lookahead that continues at that LSN.
func (o *opening) takeSlot(ctx context.Context, skipTo pglogrepl.LSN) error {
	e := o.conns
	slot, err := replication.ReadSlot(ctx, e.DB.SQL, e.DB.Table.Slot)
	if err != nil {
		return err
	}
	if err := slot.Check(e.System.Database); err != nil {
		return err
	}
	if slot.Confirmed == 0 { // it is being created
		return replication.ErrSlotInUse
	}
	if slot.Lost() {
		return errclass.ErrSlotLost
	}
	o.past.HasReachedSlot = true
	e.Walsender.SetCharset(e.DB.Table.Columns.Charset)
	if o.from.WAL, err = e.Walsender.StartAt(ctx, e.DB.Table.Slot, e.DB.Table.Publication, slot.Confirmed, skipTo); err != nil {
		return err
	}
	if err := o.claim(ctx); err != nil {
		return err
	}
	// Now nobody else moves slot and checkpoint.
	if o.plan, err = decide(ctx, e, o.past); err != nil {
		return err
	}
	// An interim session will record that no more messages can land.
	if left := time.Until(e.Client.Landing()); (o.plan.AwaitCopies || e.DB.Tables.Interim) && left > 0 {
		e.Report.Log.Info("waiting for messages of an earlier session that may still arrive", "duration", left.Round(time.Second))
		endPause := o.reportPause("messages of an earlier session may still arrive", left)
		err = wait.For(ctx, left)
		if endPause(); err == nil {
			o.plan, err = decide(ctx, e, o.past)
		}
		if err != nil {
			return err
		}
	}
	if o.plan.Action != recovery.Resume {
		return errclass.ErrSlotLost
	}
	o.from.Confirmed = o.plan.Confirmed
	o.from.WAL.Confirm(o.plan.Confirmed)
	o.reportPlan()
	o.from.Checkpoint = o.plan.Checkpoint
	if o.plan.GoBack != nil {
		return o.goBack(ctx)
	}
	return nil
}

// goBack returns to an older checkpoint, so that the events whose messages the stream has lost are sent again.
func (o *opening) goBack(ctx context.Context) error {
	db := o.conns.DB
	if err := db.Tables.NoteResend(ctx, db.Store.Epoch(), o.from.RecordedBefore.Commit); err != nil {
		return err
	}
	return db.Store.GoBack(ctx, &o.from.Checkpoint, *o.plan.GoBack)
}

// reportPause raises a problem for a start that holds the slot and waits on purpose, until the result is called.
func (o *opening) reportPause(why string, length time.Duration) (end func()) {
	board := o.conns.Report.Board
	board.Raise(problem.SlowStart, problem.PauseSubject, "reason", fmt.Sprintf("publishing pauses for %s: %s", length.Round(time.Second), why),
		"remedy", fault.AwaitPause(time.Now().Add(length)))
	return func() { board.Clear(problem.SlowStart, problem.PauseSubject) }
}

// claim claims the checkpoint. If another relay may have claimed it since this process did, that one may have sent
// something that is still under way, however long this process has been connected.
func (o *opening) claim(ctx context.Context) error {
	store := o.conns.DB.Store
	cp, err := store.Claim(ctx)
	if err == nil {
		err = switchMode(ctx, o.conns, &cp)
	}
	if err != nil {
		return err
	}
	if o.past.Transit.Claim(store.Epoch(), o.conns.System.Timeline) {
		o.conns.Client.MayLand(time.Now())
	}
	o.claimed = cp
	o.from.RecordedBefore = slices.MaxFunc([]event.Position{o.from.RecordedBefore, cp.Position, {Commit: cp.Confirmed}}, event.Position.Compare)
	return nil
}

// reportPlan logs the differences from the checkpoint: the stream's creation time, the timeline, or
// messages that the broker has lost.
func (o *opening) reportPlan() {
	log, stream, cp := o.conns.Report.Log, o.conns.Stream, o.plan.Checkpoint
	if !cp.StreamCreated.Equal(stream.Created) {
		log.Info("stream reports another creation time, but has the checkpoint's message: its server restarted",
			"stream", cp.Stream, "created_at", stream.Created, "checkpoint_created_at", cp.StreamCreated.UTC())
	}
	if o.plan.Left != 0 {
		log.Warn("server timeline changed: a standby was promoted, or a backup restored",
			"timeline", o.conns.System.Timeline, "checkpoint_timeline", cp.Timeline, "left_lsn", o.plan.Left.String())
	}
	if back := o.plan.GoBack; back != nil {
		o.conns.Report.Metrics.Stream.Forgotten.Inc()
		log.Error("the broker forgot messages that it had acknowledged", "reason", o.plan.Forgotten, "remedy", "none needed: the lost events are read again from the slot and sent again",
			"from_position", back.Position.String(), "from_sequence", back.Sequence)
	}
}

// restartReading starts to read from the slot again, after a lookahead has read some events without publishing them.
// The result so far stays as it is, unless somebody has used or changed the slot in the moment without a reader.
// skipTo is 0, except for a lookahead that continues at that LSN.
func (o *opening) restartReading(ctx context.Context, skipTo pglogrepl.LSN) error {
	// Messages that have landed since are for the chain to find, and a publication that has changed
	// since for the recorder.
	matched, from, plan := o.conns.Stream, o.from.Checkpoint, o.plan
	confirmed, epoch := o.from.Confirmed, o.past.Transit.Epoch()
	// The server may not have noticed yet that the first connection is gone.
	for deadline := time.Now().Add(5 * time.Second); ; {
		o.conns.Walsender.Close()
		if err := o.conns.ConnectReplication(ctx); err != nil {
			return err
		}
		err := o.takeSlot(ctx, skipTo)
		switch {
		case err == nil && o.from.Checkpoint.Sequence != from.Sequence:
			return fmt.Errorf("%w meanwhile", window.ErrForgotten) // and the checkpoint has gone back
		case err == nil && o.past.Transit.Epoch() != epoch+1: // which may have recreated the slot
			return fmt.Errorf("%w meanwhile", checkpoint.ErrSuperseded)
		case err == nil && (o.plan.Missed != "" && plan.Missed == "" || o.from.Confirmed > confirmed):
			return errclass.ErrMissed
		case !errors.Is(err, replication.ErrSlotInUse) || time.Now().After(deadline):
			if err == nil { // migrate may have carried the fingerprint over, which passes nothing over
				from.Publication = o.from.Checkpoint.Publication
			}
			o.conns.Stream, o.from.Checkpoint, o.plan = matched, from, plan
			return err
		}
		if err := wait.For(ctx, 20*time.Millisecond); err != nil {
			return err
		}
	}
}
