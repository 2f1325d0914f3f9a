package startup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/route"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/internal/transit"
	"outbox-relay/outbox"
	"outbox-relay/recovery"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/relay/internal/errclass"
	"outbox-relay/replication"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

// Adoption implements the adopt command, which lets the relay continue after its database or stream has moved. See
// relay.Adoption for details, and for the exported fields.
type Adoption struct {
	Move    recovery.Move
	Facts   recovery.Facts
	Stream  sink.Description
	Silence time.Duration

	// owner is the stream configuration that names this relay as the stream's owner.
	owner sink.StreamConfig
	conns *endpoints.Conns
	// historyErr says that the timeline has changed, and that the server withholds its history. It is nil otherwise.
	historyErr error
	// consumerRecords is the result of planConsumerRecords.
	consumerRecords []change
}

// NewAdoption returns an Adoption. Pass a Conns that is configured but not yet connected: Prepare or Apply connects it. The
// caller must close the Adoption.
func NewAdoption(conns *endpoints.Conns) *Adoption { return &Adoption{conns: conns} }

// Prepare connects to Postgres and NATS, and finds out whether the outbox or the stream has moved. It changes nothing.
//
// If the outbox was copied from another database, Prepare checks that the rows have kept their ids. Setting idsKept skips that
// check. The retention argument is how long published rows are kept, or 0 for forever.
func (a *Adoption) Prepare(ctx context.Context, idsKept bool, retention time.Duration) (err error) {
	if err := a.connect(ctx); err != nil {
		return err
	}
	e := a.conns
	sinkOf := a.conns.Config.Sink
	a.owner = sinkOf(e.System).Stream
	if usesAnyStream(e) {
		a.Stream.Stream.Name = route.AnyStream
		// Skip the check that the rows have kept their ids. It compares rows with messages, and so needs a stream of our own.
		idsKept = true
	} else if a.Stream, err = e.Client.Describe(ctx, a.owner); err != nil {
		return err
	}
	if err := a.Stream.Faults.Kind; err != nil {
		return err
	}
	if a.Facts, err = a.readFacts(ctx); err != nil {
		return err
	}
	// Open the stream under its current owner's identity, so that the ownership check passes.
	system, slot := a.Stream.Owner()
	e.Config.Sink = func(replication.System) sink.Config {
		c := sinkOf(e.System)
		c.Stream.Create = false
		if slot != "" {
			c.Stream.SystemID = system
			c.Stream.Slot = slot
		}
		return c
	}
	if err := AddStream(ctx, e, &a.Facts); err != nil {
		return err
	}
	if a.Move, err = recovery.Adopt(a.Facts, a.Stream.Faults.Owner == nil); err == nil && a.Move.Rows && !idsKept {
		err = a.checkIDs(ctx, retention)
	}
	if err == nil && a.Move != (recovery.Move{}) {
		a.consumerRecords, err = a.planConsumerRecords(ctx, a.Facts.Checkpoint)
	}
	return err
}

// connect connects to Postgres and NATS, with the same checks as a relay's start.
func (a *Adoption) connect(ctx context.Context) error {
	e := a.conns
	err := endpoints.InOrder(ctx, e.ConnectAs("outbox-relay adopt"), e.CheckServer, e.LoadTables, e.CheckSlot, a.checkIdle, e.ConnectReplication)
	if err == nil {
		e.Client, err = sink.Connect(ctx, e.Config.Sink(e.System), e.Report.Log)
	}
	return err
}

// readFacts is ReadFacts for the adopt command. If the last relay ran with OUTBOX_AFTER_PUBLISH=keep, the result says so even
// if the operator forgot to set that variable for this command.
func (a *Adoption) readFacts(ctx context.Context) (recovery.Facts, error) {
	found, err := ReadFacts(ctx, a.conns, new(Past))
	if errors.Is(err, errclass.ErrNoHistory) {
		a.historyErr = err
		err = nil
	}
	if err != nil || found.Checkpoint == nil {
		return found, err
	}
	recorded, err := provenance.Read(ctx, a.conns.DB.SQL, a.conns.DB.Table)
	if err != nil {
		return found, err
	}
	found.Outbox.Keep = found.Outbox.Keep || recorded.KeepsRows()
	return found, nil
}

// Close closes the connections.
func (a *Adoption) Close() {
	a.conns.Close()
	if a.conns.Client != nil {
		a.conns.Client.Close()
	}
}

// checkIdle returns an error if a relay is reading from the slot.
func (a *Adoption) checkIdle(ctx context.Context) error {
	slot, err := replication.FindSlot(ctx, a.conns.DB.SQL, a.conns.DB.Table.Slot)
	if err == nil && slot != nil && slot.Active {
		err = &fault.Error{What: fmt.Sprintf("a relay of this cluster is running: process %d of Postgres reads from slot %s", slot.Reader.PID, slot.Name), Remedy: "stop it first"}
	}
	return err
}

// sampled is the number of recent messages that checkIDs compares with the rows.
const sampled = 100

// checkIDs returns an error if copying the database seems to have given the rows new ids. The relay would then publish all rows again.
//
// It suspects new ids if all rows are pending, and none has the id of a recent message in the stream. That can be a false
// alarm, because events from the SQL function outbox_emit never have rows. So the operator can skip the check with --ids-kept.
func (a *Adoption) checkIDs(ctx context.Context, retention time.Duration) error {
	e := a.conns
	cp := a.Facts.Checkpoint
	if e.DB.Table.Mode == outbox.Delete || retention > 0 && time.Since(cp.UpdatedAt) > retention || cp.Sequence == 0 {
		// There is nothing to compare: either the published rows have been deleted, or nothing was ever published.
		return nil
	}
	first := cp.Sequence - min(cp.Sequence, sampled)
	tail, err := e.Client.Tail(ctx, e.Stream, first, int(cp.Sequence-first))
	if err != nil {
		return err
	}
	var ids []string
	for _, m := range tail {
		if !m.Gone && m.Other == "" && e.DB.CanBeID(m.ID) {
			ids = append(ids, m.ID)
			// A replayed message has the id "<row id>:<suffix>", so also try the part before the colon.
			if run := strings.LastIndexByte(m.ID, ':'); run > 0 {
				ids = append(ids, m.ID[:run])
			}
		}
	}
	without, err := e.DB.Table.WithoutRow(ctx, e.DB.SQL, ids)
	if err != nil || len(ids) == 0 || len(without) < len(ids) {
		return err
	}
	if published, err := e.DB.Table.HasOutcome(ctx, e.DB.SQL); err != nil || published {
		return err
	}
	pending, err := e.DB.Table.HasPending(ctx, e.DB.SQL)
	if err == nil && pending {
		err = &fault.Error{What: fmt.Sprintf("the ids of the rows have changed: rows are pending, and none has the id of one of the %d messages before the checkpoint", len(ids)),
			Remedy: "a restore of the data alone fires the trigger that gives ids: restore table and data in one step, or with pg_restore --disable-triggers; if these events never had rows (outbox_emit), pass --ids-kept"}
	}
	return err
}

// change is one step of the adopt command, with its description for the operator. It is safe to run again.
type change struct {
	what string
	do   func(context.Context) error
}

// steps returns the adoption's changes in order. The checkpoint is written last, so that an interrupted adoption can be repeated.
func (a *Adoption) steps() (all []change) {
	add := func(do func(context.Context) error, format string, args ...any) {
		all = append(all, change{fmt.Sprintf(format, args...), do})
	}
	stream := a.Stream.Stream
	slot := a.conns.DB.Table.Slot
	checkpoint := a.Facts.Checkpoint
	all = slices.Clone(a.consumerRecords)
	if a.Move.Owner {
		add(a.own, "write into stream %s that it belongs to slot %s of this cluster, which stops the other relay", stream.Name, slot)
	}
	hasStream := !usesAnyStream(a.conns)
	if hasStream && (a.Move.Owner || a.Move.Rows) {
		add(a.awaitSilence, "wait until no event has been published for %s", a.Silence)
	}
	if hasStream && a.Move.Rows {
		add(a.recordRows, "mark rows as published if their events are among the %d messages after the checkpoint", stream.Last-min(stream.Last, checkpoint.Sequence))
	}
	if a.Move.Rows {
		if a.Facts.Slot == nil {
			add(a.createSlot, "create slot %s", slot)
		}
		rest := "the relay then publishes the rows that are still pending"
		if a.Facts.Outbox.Keep {
			rest = "rows that were inserted here since the copy are not published: continue only if there are none"
		}
		add(a.renew, "write a new checkpoint for the slot; %s", rest)
	} else if a.Move.Stream {
		add(a.rename, "write the stream's name into the checkpoint")
	}
	return all
}

// Steps returns a description of each change that Adopt will make.
func (a *Adoption) Steps() []string { return describeSteps(a.steps()) }

func describeSteps(steps []change) (all []string) {
	for _, s := range steps {
		all = append(all, s.what)
	}
	return all
}

// Adopt makes the planned changes in order. Before each one, it passes the change's description to the begin callback.
func (a *Adoption) Adopt(ctx context.Context, begin func(step string)) error {
	if _, err := a.conns.DB.Store.Claim(ctx); err != nil {
		return err
	}
	if err := switchMode(ctx, a.conns, a.Facts.Checkpoint, new(Past)); err != nil {
		return err
	}
	for _, s := range a.steps() {
		begin(s.what)
		if err := s.do(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (a *Adoption) own(ctx context.Context) error {
	err := a.conns.Client.Own(ctx, a.owner)
	a.conns.Config.Sink = func(replication.System) sink.Config { return sink.Config{Stream: a.owner} }
	return err
}

func (a *Adoption) rename(ctx context.Context) error {
	return a.conns.DB.Store.Rename(ctx, a.conns.Stream.Name, a.conns.Stream.Created)
}

func (a *Adoption) createSlot(ctx context.Context) error {
	if err := recordSlotGap(ctx, a.conns, *a.Facts.Checkpoint); err != nil {
		return err
	}
	_, err := createSlot(ctx, a.conns)
	return err
}

// awaitSilence waits until the stream has had no new event for a.Silence. It ignores messages on subjects that the relay doesn't use.
func (a *Adoption) awaitSilence(ctx context.Context) error {
	e := a.conns
	last := e.Stream.Last
	began := time.Now()
	for quiet := began; time.Since(quiet) < a.Silence; {
		if err := wait.For(ctx, time.Second); err != nil {
			return err
		}
		if err := e.OpenStream(ctx, a.Facts.Checkpoint); err != nil {
			return err
		}
		tail, err := e.Client.Tail(ctx, e.Stream, last, int(e.Stream.Last-last))
		if err != nil {
			return err
		}
		last = e.Stream.Last
		if !slices.ContainsFunc(tail, func(m window.Message) bool { return m.Other == "" }) {
			continue
		}
		quiet = time.Now()
		if quiet.Sub(began) > 3*a.Silence {
			return &fault.Error{What: fmt.Sprintf("another relay still publishes events to stream %s: message %d is new", e.Stream.Name, last), Remedy: "stop the other relay, and run this again"}
		}
	}
	return nil
}

// recordRows marks rows as published if their events are among the stream's messages after the checkpoint.
func (a *Adoption) recordRows(ctx context.Context) error {
	e := a.conns
	cp := a.Facts.Checkpoint
	// The checkpoint is from a copy of the database, and the old relay may have kept publishing after the copy was made.
	*cp = transit.WithoutCleanStop(*cp)
	rows, err := loadRowRecorder(ctx, e, *cp, nil, reusedIDLog{})
	if err != nil {
		return err
	}
	if err := inspectCheckpointMessage(ctx, ctx, e, cp); err != nil {
		return err
	}
	return rows.recordTail(ctx, cp, func(without []window.Message) (foreign bool, _ error) {
		if len(without) > 0 {
			e.Report.Log.Warn("stream contains events without a row here: inserted in the other cluster after the copy, or deleted since",
				"messages", len(without), "first_sequence", without[0].Sequence, "first_id", without[0].ID)
		}
		return false, nil
	})
}

// renew writes a new checkpoint for this Postgres cluster, which makes the next start publish all pending rows (a backfill).
//
// With OUTBOX_AFTER_PUBLISH=keep there is no backfill. Rows are never marked as published in that mode, so a backfill would
// send all of them again.
func (a *Adoption) renew(ctx context.Context) error {
	e := a.conns
	cp, err := checkpointForNewSlot(ctx, e, *a.Facts.Checkpoint)
	if err != nil {
		return err
	}
	slot, err := replication.ReadSlot(ctx, e.DB.SQL, e.DB.Table.Slot)
	if err != nil {
		return err
	}
	cp.SystemID = e.System.ID
	cp.Stream = e.Stream.Name
	// An earlier step, awaitSilence, has waited for the previous relay's last messages to arrive.
	cp = transit.AfterCleanStop(cp)
	if a.Facts.Outbox.Keep {
		cp.Phase = record.Streaming
		cp.Position.Commit = slot.Confirmed
		cp.Confirmed = slot.Confirmed
	}
	return e.DB.Store.Renew(ctx, cp)
}
