package relay

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/marker"
	"outbox-relay/internal/transit"
	"outbox-relay/internal/wait"
	"outbox-relay/outbox"
	"outbox-relay/recovery"
	"outbox-relay/replication"
	"outbox-relay/sink/window"
)

// start is where a session begins: everything that the parts of a session need to know of earlier ones.
type start struct {
	wal        *replication.Session      // reads from the slot, behind the checkpoint
	confirmed  pglogrepl.LSN             // the slot's confirmed LSN when reading began
	checkpoint record.Checkpoint         // as claimed by this session
	batch      record.TableBatch         // to be finished first; found is then about the rest of this batch
	found      window.Found              // which of the next events the stream already has
	unmatched  map[string]window.Message // after a failover or restore, the messages that belong to none of these, by id
	earlier    window.InTransit          // which of the next events earlier sessions may have sent
	shifted    bool                      // a late copy of one of these could take the sequence of another
	newcomer   bool                      // see window.Origin
	trial      window.Trial              // how the first event of the last session fared when it was sent alone
	// The rows that the slot doesn't bring, if they are still to be listed; nil: the list exists, or there
	// are none.
	backlog *outbox.Backlog
}

// opening finds out where a session starts, and creates the slot if necessary. Package recovery decides
// what to do; opening gathers the facts for it and carries out its plan.
type opening struct {
	ends *ends
	past *past         // of the supervisor, whose goroutine this is
	plan recovery.Plan // asked for again once this relay holds the slot: only then nobody else changes the facts
	made pglogrepl.LSN // where the slot began that was created here; 0: none was
	from start         // the result

	claimed   record.Checkpoint // as it was at the last claim
	arrivals  arrivals          // since the stream was first read
	namesakes map[string]bool   // the ids that reportNamesakes has logged
}

// open returns where a session with these ends starts. It holds the slot then. The caller closes the
// backlog, which may be nil.
func open(ctx context.Context, e *ends, past *past) (start, error) {
	// This comes before the first commit, which may wait for a standby.
	if _, err := e.report.reportStandbyNames(ctx, e.db.sql); err != nil {
		return start{}, err
	}
	if err := e.report.reportReadOnly(ctx, e.db.sql); err != nil {
		return start{}, err
	}
	o := &opening{ends: e, past: past, from: start{trial: past.trial}}
	err := o.makeSlot(ctx)
	if err == nil {
		err = o.resume(ctx)
	}
	if err != nil {
		o.from.backlog.Close()
	}
	return o.from, err
}

// makeSlot creates the slot and the checkpoint in the first run, and recreates a lost slot. Otherwise it
// only checks that a session can start.
func (o *opening) makeSlot(ctx context.Context) (err error) {
	// Until the slot is ours, another relay may move slot, checkpoint and stream. So only what slot and
	// checkpoint say about each other counts here. The stream's part is checked in takeSlot.
	facts, err := o.ends.facts(ctx, o.past)
	if err != nil {
		return err
	}
	if o.plan, err = recovery.Decide(facts); err != nil {
		return err
	}
	if err := o.ends.openStream(ctx, facts.Checkpoint); err != nil {
		return err
	}
	o.arrivals = arrivals{after: o.ends.stream.Last, latest: time.Now()}
	if facts.Checkpoint == nil {
		if err := o.ends.checkStreamUnused(ctx, o.ends.stream); err != nil {
			return err
		}
		if err := o.ends.checkOldRows(ctx); err != nil {
			return err
		}
	}
	switch o.plan.Action {
	case recovery.Create:
		return o.create(ctx)
	case recovery.Recreate:
		return o.recreate(ctx)
	}
	return nil
}

// checkOldRows stops a first run whose backfill would publish rows that seem to be published already.
func (e *ends) checkOldRows(ctx context.Context) error {
	if !e.config.Backfill || e.config.BackfillAll {
		return nil
	}
	for _, table := range e.db.tables.Usable().All() {
		if err := marker.CheckOldRows(ctx, e.db.sql, table); err != nil && !e.db.failsAlone(err) {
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
	e := o.ends
	state, err := e.db.table.State(ctx, e.db.sql)
	if err != nil {
		return err
	}
	err = e.db.store.Create(ctx, record.Checkpoint{SystemID: e.system.ID, Timeline: e.system.Timeline,
		Stream: e.stream.Name, StreamCreated: e.stream.Created, Sequence: e.stream.Last, Publication: state.Publication})
	if err != nil {
		return err
	}
	if e.config.Backfill {
		if err := o.openBacklog(ctx); err != nil {
			return err
		}
	}
	created, err := e.createSlot(ctx)
	if err != nil {
		return err
	}
	o.made = created.Point
	if !e.config.Backfill {
		return o.reportPending(ctx)
	}
	return o.from.backlog.Take(ctx, created.Snapshot)
}

// createSlot creates the slot, and reports what it waits for.
func (e *ends) createSlot(ctx context.Context) (created replication.Created, err error) {
	server, err := readServer(ctx, e.db.sql)
	if err != nil {
		return created, err
	}
	e.report.log.Info("creating the slot: this waits for every transaction that is open in the cluster", "slot", e.db.table.Slot)
	telling, stop := context.WithCancel(ctx)
	var teller sync.WaitGroup
	teller.Go(func() { e.reportOpenTransactions(telling) })
	created, err = e.walsender.CreateSlot(ctx, e.db.table.Slot, server.Version >= 170000)
	stop()
	teller.Wait()
	e.report.causes.open.Over("slot no longer waits for a transaction")
	if err == nil {
		e.report.log.Info("created the slot", "slot", e.db.table.Slot, "lsn", created.Point.String())
	}
	return created, err
}

// reportPending warns about pending rows that are not published because OUTBOX_BACKFILL is false.
func (o *opening) reportPending(ctx context.Context) error {
	e := o.ends
	if m := e.db.table.Mapping(); m.ReadOnly && !m.HasMarker() { // no row says that it is pending
		return nil
	}
	pending, err := e.db.tables.Usable().HasPending(ctx, e.db.sql)
	if pending {
		e.report.log.Warn("pending rows from before the slot are not published", "table", e.db.table.String(), "remedy", "OUTBOX_BACKFILL=true")
	}
	return err
}

// openBacklog opens a connection that will read the backlog. It needs its own, since it holds a snapshot
// while the recorder's connection has to see what is new. With row_security off, a policy that would hide
// rows is an error.
func (o *opening) openBacklog(ctx context.Context) error {
	e := o.ends
	config, err := e.config.sqlConfig("outbox-relay backfill", map[string]string{"row_security": "off"})
	if err != nil {
		return err
	}
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return ExplainConnect(err)
	}
	if err = e.checkSameServer(ctx, conn); err == nil {
		o.from.backlog, err = e.db.tables.Usable().OpenBacklog(ctx, conn)
	}
	if err != nil {
		closeSQL(conn)
	}
	return err
}

// reportOpenTransactions names every few seconds the transaction that the creation of the slot waits for.
// It uses the SQL connection until ctx ends, and the caller must not use it meanwhile.
func (e *ends) reportOpenTransactions(ctx context.Context) {
	for wait.For(ctx, 5*time.Second) == nil {
		var pid int
		var since, gid, database string
		// pg_locks shows to everybody who has a transaction id; since when, only to some.
		// A prepared transaction has no backend, and pg_locks no pid for it.
		err := e.db.sql.QueryRow(context.WithoutCancel(ctx), `select coalesce(l.pid, 0), coalesce(p.prepared::text, a.xact_start::text, 'not shown to this role'),
				coalesce(pg_catalog.quote_literal(p.gid), ''), coalesce(p.database, '')
			from pg_catalog.pg_locks l left join pg_catalog.pg_stat_activity a on a.pid = l.pid
				left join pg_catalog.pg_prepared_xacts p on l.pid is null and p.transaction = l.transactionid
			where l.locktype = 'transactionid' and l.mode = 'ExclusiveLock' and l.granted and (l.pid <> pg_catalog.pg_backend_pid() or p.gid is not null)
			order by l.transactionid::text::bigint limit 1`).Scan(&pid, &since, &gid, &database)
		switch {
		case err != nil:
			continue // none, or the connection is broken, which its next user finds
		case gid != "":
			e.report.causes.open.Again("the slot still waits for a prepared transaction", "slot", e.db.table.Slot, "gid", gid, "database", database, "since", since,
				"remedy", fmt.Sprintf("in that database, COMMIT PREPARED %s or ROLLBACK PREPARED %[1]s", gid))
		default:
			e.report.causes.open.Again("the slot still waits for an open transaction", "slot", e.db.table.Slot, "pid", pid, "since", since,
				"remedy", fmt.Sprintf("end it, or SELECT pg_terminate_backend(%d)", pid))
		}
	}
}

// resume starts to read from the slot, and finds out where publishing continues: it matches the messages
// behind the checkpoint in the stream with the events behind it in the slot. It then records that
// publishing begins, before anything is sent.
func (o *opening) resume(ctx context.Context) (err error) {
	e, from := o.ends, &o.from
	if err := o.takeSlot(ctx, 0); err != nil {
		return err
	}
	cp := &from.checkpoint
	if !o.past.streamed {
		o.past.unclean.Store(cp.Bound > 0)
	}
	// This relay holds the slot now, so an earlier session can't have sent an event that commits behind the
	// present end of WAL.
	now, err := e.db.table.State(ctx, e.db.sql)
	if err != nil {
		return err
	}
	if err := o.beginTables(ctx, now.Publication); err != nil {
		return err
	}
	// Only now do the batch's ids have the names of this session's tables.
	if from.batch, err = e.db.store.Batch(ctx); err != nil {
		return err
	}
	if from.batch.End.Compare(cp.Position) < 0 { // the slot has skipped it, and the checkpoint never moves back
		from.batch.End = cp.Position
	}
	from.earlier = window.InTransit{Events: cp.Bound, End: now.WALEnd}
	if o.plan.Left != 0 {
		from.earlier.End, from.unmatched = o.plan.Left, map[string]window.Message{}
	}
	if err := o.match(ctx, now.WALEnd); err != nil {
		return err
	}
	if transit.FollowsCleanStop(cp.Bound, from.found) {
		e.client.AllLanded()
	}
	if err := o.reopenBacklog(ctx); err != nil {
		return err
	}
	if from.backlog != nil { // an older list lacks what was skipped since, and Begin accepts the publication
		if err := e.db.store.BeginBacklog(ctx); err != nil {
			return err
		}
	}
	// A relay that has gone back has more events in the stream behind the checkpoint, or on their way there.
	cp.Timeline, cp.Bound, cp.StreamCreated = e.system.Timeline, max(cp.Bound, unrecordedBound), e.stream.Created
	if cp.Publication == "" || o.plan.Missed != "" { // accepted as it is, or what it skipped is published now
		cp.Publication = now.Publication
	}
	cp.Confirmed = max(cp.Confirmed, from.confirmed)
	return e.db.store.Begin(ctx, *cp)
}

// takeSlot starts to read from the slot, and then claims the checkpoint. In this order only the relay that
// holds the slot ever claims, so the newest epoch always belongs to the relay that reads.
// skipTo is 0, except for a look that continues at that LSN.
func (o *opening) takeSlot(ctx context.Context, skipTo pglogrepl.LSN) error {
	e := o.ends
	slot, err := replication.ReadSlot(ctx, e.db.sql, e.db.table.Slot)
	if err != nil {
		return err
	}
	if err := slot.Check(e.system.Database); err != nil {
		return err
	}
	if slot.Confirmed == 0 { // it is being created
		return replication.ErrSlotInUse
	}
	if slot.Lost() {
		return errSlotLost
	}
	e.walsender.SetCharset(e.db.table.Columns.Charset)
	if o.from.wal, err = e.walsender.StartAt(ctx, e.db.table.Slot, e.db.table.Publication, slot.Confirmed, skipTo); err != nil {
		return err
	}
	if err := o.claim(ctx); err != nil {
		return err
	}
	// Now nobody else moves slot and checkpoint.
	if o.plan, err = e.decide(ctx, o.past); err != nil {
		return err
	}
	e.client.MayLand(o.past.transit.LostClaimUntil(e.stream.Last, e.stream.RemovesConsumed))
	// An interim session will record that no more messages can land.
	if left := time.Until(e.client.Landing()); (o.plan.AwaitCopies || e.db.tables.Interim) && left > 0 {
		e.report.log.Info("waiting for messages of an earlier session that may still arrive", "duration", left.Round(time.Second))
		if err = wait.For(ctx, left); err == nil {
			o.plan, err = e.decide(ctx, o.past)
		}
		if err != nil {
			return err
		}
	}
	if o.plan.Action != recovery.Resume {
		return errSlotLost
	}
	o.from.confirmed = o.plan.Confirmed
	o.from.wal.Confirm(o.plan.Confirmed)
	o.reportPlan()
	o.from.checkpoint = o.plan.Checkpoint
	if o.plan.GoBack != nil {
		return e.db.store.GoBack(ctx, &o.from.checkpoint, *o.plan.GoBack)
	}
	return nil
}

// claim claims the checkpoint. If another relay has claimed it since this process did, that one may have sent
// something that is still under way, however long this process has been connected.
func (o *opening) claim(ctx context.Context) error {
	store := o.ends.db.store
	cp, err := store.Claim(ctx)
	if err != nil {
		return err
	}
	if o.past.transit.Claim(store.Epoch(), o.ends.system.Timeline, time.Now()) {
		o.ends.client.MayLand(time.Now())
	}
	o.claimed = cp
	return nil
}

// reportPlan logs what differs from what the checkpoint says: the stream's creation time, the timeline, or
// messages that the broker has lost.
func (o *opening) reportPlan() {
	log, stream, cp := o.ends.report.log, o.ends.stream, o.plan.Checkpoint
	if !cp.StreamCreated.Equal(stream.Created) {
		log.Info("stream reports another creation time, but has the checkpoint's message: its server restarted",
			"stream", cp.Stream, "created_at", stream.Created, "checkpoint_created_at", cp.StreamCreated.UTC())
	}
	if o.plan.Left != 0 {
		log.Warn("server timeline changed: a standby was promoted, or a backup restored",
			"timeline", o.ends.system.Timeline, "checkpoint_timeline", cp.Timeline, "left_lsn", o.plan.Left.String())
	}
	if back := o.plan.GoBack; back != nil {
		o.ends.report.metrics.stream.forgotten.Inc()
		log.Error("the broker forgot messages that it had acknowledged", "reason", o.plan.Forgotten, "remedy", "none needed: the lost events are read again from the slot and sent again",
			"from_position", back.Position.String(), "from_sequence", back.Sequence)
	}
}

// restart starts to read from the slot again, after a look has read some events without publishing them.
// The result so far stays as it is, unless somebody has used or changed the slot in the moment without a reader.
// skipTo is 0, except for a look that continues at that LSN.
func (o *opening) restart(ctx context.Context, skipTo pglogrepl.LSN) error {
	// What has landed in the stream since is for the chain to find, and a publication that has changed
	// since for the recorder.
	matched, from, plan := o.ends.stream, o.from.checkpoint, o.plan
	confirmed, epoch := o.from.confirmed, o.past.transit.Epoch()
	// The server may not have noticed yet that the first connection is gone.
	for deadline := time.Now().Add(5 * time.Second); ; {
		o.ends.walsender.Close()
		if err := o.ends.connectReplication(ctx); err != nil {
			return err
		}
		err := o.takeSlot(ctx, skipTo)
		switch {
		case err == nil && o.from.checkpoint.Sequence != from.Sequence:
			return fmt.Errorf("%w meanwhile", window.ErrForgotten) // and the checkpoint has gone back
		case err == nil && o.past.transit.Epoch() != epoch+1: // which may have recreated the slot
			return fmt.Errorf("%w meanwhile", checkpoint.ErrSuperseded)
		case err == nil && (o.plan.Missed != "" && plan.Missed == "" || o.from.confirmed > confirmed):
			return errMissed
		case !errors.Is(err, replication.ErrSlotInUse) || time.Now().After(deadline):
			if err == nil { // migrate may have carried the fingerprint over, which passes nothing over
				from.Publication = o.from.checkpoint.Publication
			}
			o.ends.stream, o.from.checkpoint, o.plan = matched, from, plan
			return err
		}
		if err := wait.For(ctx, 20*time.Millisecond); err != nil {
			return err
		}
	}
}
