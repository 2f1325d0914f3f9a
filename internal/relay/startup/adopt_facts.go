package startup

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/recovery/adoption"
	"outbox-relay/internal/recovery/restore"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/replication"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
)

// Findings returns the facts that were read last.
func (a *Adoption) Findings() adoption.Facts {
	f := a.found
	f.Checkpoint = a.Facts.Checkpoint
	f.Move = a.Move
	f.Database.KeepsRows = a.Facts.Outbox.Keep
	f.Database.Backfills = a.Facts.Outbox.Backfill || f.Database.FollowsRows
	f.Stream.Last = a.Stream.Stream.Last
	f.Stream.OwnerSystem, f.Stream.OwnerSlot = a.Stream.Owner()
	for _, consumer := range a.consumersAhead {
		described := consumer.Describe(usesAnyStream(a.conns))
		f.ConsumersAhead = append(f.ConsumersAhead, described.What+". Afterwards, "+described.Remedy)
	}
	return f
}

// Reread reads the facts of both servers, and changes nothing.
func (a *Adoption) Reread(ctx context.Context) error {
	a.found = adoption.Facts{}
	a.Move = adoption.Move{}
	return endpoints.InOrder(ctx, a.readDatabase, a.readSource, a.readStream, a.readSlot, a.readMessages)
}

func (a *Adoption) readDatabase(ctx context.Context) (err error) {
	e := a.conns
	a.Facts, err = ReadFacts(ctx, e, new(Past))
	a.found.Database = adoption.Database{SystemID: e.System.ID, Timeline: e.System.Timeline, LacksHistory: errors.Is(err, errclass.ErrNoHistory),
		FollowsRows: e.Config.Table.Columns.FollowsRows || e.DB.Tables.HasFollowedRows()}
	if a.found.Database.LacksHistory {
		err = nil
	}
	cp := a.Facts.Checkpoint
	if err != nil || cp == nil {
		return err
	}
	recorded, err := provenance.Read(ctx, e.DB.SQL, e.DB.Table)
	if err != nil {
		return err
	}
	// The last relay's OUTBOX_AFTER_PUBLISH=keep counts even if the operator has forgotten that variable for this command.
	a.Facts.Outbox.Keep = a.Facts.Outbox.Keep || recorded.KeepsRows()
	a.earlier = recorded.LastAdoption()
	a.found.IsInterrupted = recorded.IsTakingOver(e.System.ID)
	a.isLossAnnounced = recorded.HasAnnouncedLoss()
	a.Move.Rows = cp.SystemID != e.System.ID
	a.Move.Stream = a.comparesMessages() && cp.Stream != a.Facts.Outbox.Stream
	return nil
}

// comparesMessages reports whether both the last and the next relay have OUTBOX_STREAM_MODE=own.
func (a *Adoption) comparesMessages() bool {
	return a.Facts.Checkpoint != nil && a.Facts.Checkpoint.Stream != route.AnyStream && !usesAnyStream(a.conns)
}

func (a *Adoption) readSlot(ctx context.Context) error {
	e := a.conns
	slot, err := replication.FindSlot(ctx, e.DB.SQL, e.DB.Table.Slot)
	if err != nil {
		return err
	}
	found := &a.found.Slot
	found.Name = e.DB.Table.Slot
	if slot != nil {
		found.Exists = true
		found.UnreadBytes = slot.Lag()
	}
	f := a.Facts
	f.Stream = nil
	var plan recovery.Plan
	if !a.Move.Rows {
		if found.Fault = AddPublication(ctx, e, &f); found.Fault != nil {
			found.State = adoption.SlotMisconfigured
		} else {
			plan, found.State, found.Fault = judgeSlot(f, a.found.Database.LacksHistory)
		}
	}
	if f.Checkpoint != nil {
		plan.Left = f.Server.Left
		a.lineage, err = readLineage(ctx, e, *f.Checkpoint, plan)
		found.PredatesRestore = a.lineage.IsCopy
		// These flags make adopt skip the messages after the checkpoint, so the relay will never match those messages with the slot.
		if a.Request.Flags.HasAny(adoption.StreamEnd | adoption.StartOver | adoption.StreamLost) {
			a.lineage.Slot = restore.NotComparable
		}
	}
	return err
}

// judgeSlot returns what a start does with the slot, whatever has happened to the stream or the timeline's history. The plan is
// that of a start which may publish missed rows from the table. The error is that of a start with the actual settings.
func judgeSlot(f recovery.Facts, lacksHistory bool) (recovery.Plan, adoption.SlotState, error) {
	if cp := f.Checkpoint; cp != nil {
		f.Outbox.Stream = cp.Stream
		if lacksHistory {
			f.Server.Timeline = cp.Timeline
		}
	}
	_, refusal := recovery.Decide(f)
	f.Outbox.Keep = false
	f.Outbox.Backfill = true
	plan, err := recovery.Decide(f)
	switch {
	case refusal == nil && plan.Action == recovery.Recreate:
		return plan, adoption.SlotReplaceable, nil
	case refusal == nil:
		return plan, adoption.SlotUsable, nil
	case err == nil && plan.Action == recovery.Resume:
		return plan, adoption.SlotMissedRows, refusal
	}
	return plan, adoption.SlotUnusable, refusal
}

func (a *Adoption) readStream(ctx context.Context) (err error) {
	e := a.conns
	config := a.configured.Stream
	found := &a.found.Stream
	found.Name = config.Name
	if usesAnyStream(e) {
		a.Stream.Stream.Name = route.AnyStream
		e.Stream, err = AddStream(ctx, e, &a.Facts)
		return err
	}
	found.HandOverCommand = config.OwnCommand()
	if !config.Create {
		found.CreateCommand = config.Command(e.Client.Server())
	}
	a.Stream, err = e.Client.Describe(ctx, config)
	if errors.Is(err, sink.ErrNoStream) {
		found.Content = adoption.Absent
		return nil
	}
	if err := cmp.Or(err, a.Stream.Faults.Kind); err != nil {
		return err
	}
	a.Move.Owner = a.Stream.Faults.Owner != nil
	a.expectOwner(a.Stream.Owner())
	if e.Stream, err = AddStream(ctx, e, &a.Facts); err != nil {
		return err
	}
	a.Stream.Stream = e.Stream
	if a.comparesMessages() {
		found.Content, found.Loss = a.judgeContent()
	} else {
		found.InUse = CheckStreamUnused(ctx, e, e.Stream)
	}
	return nil
}

// expectOwner makes a.conns accept a stream with this owner, and never create one. Empty arguments stand for this relay.
func (a *Adoption) expectOwner(systemID, slot string) {
	config := a.configured
	config.Stream.Create = false
	if slot != "" {
		config.Stream.SystemID = systemID
		config.Stream.Slot = slot
	}
	a.conns.Config.Sink = func(replication.System) sink.Config { return config }
}

// judgeContent compares an existing stream with the checkpoint. The text says which messages are lost, if any.
func (a *Adoption) judgeContent() (_ adoption.Content, loss string) {
	cp := a.Facts.Checkpoint
	s := a.conns.Stream
	loss = a.Facts.Forgotten()
	if _, refusal := recovery.Decide(a.Facts); loss != "" && refusal == nil {
		return adoption.Refillable, loss
	}
	isRecreated := !s.Created.Equal(cp.StreamCreated) && s.Begin > cp.Sequence
	// The action ContinueStream moves an empty stream past the lost sequences, which hides the loss until it is recorded.
	isContinued := a.isLossAnnounced && s.First > cp.Sequence
	if loss == "" && (isRecreated || isContinued) {
		loss = fmt.Sprintf("stream %s was recreated, and lacks the messages up to the checkpoint at %d", s.Name, cp.Sequence)
	}
	return adoption.JudgeContent(loss, cp.MessageID != "" && !a.Facts.Stream.Gone), loss
}

// readConsumersAhead finds the consumers whose position is beyond the end of their stream.
func (a *Adoption) readConsumersAhead(ctx context.Context) error {
	e := a.conns
	if a.Facts.Checkpoint == nil {
		return nil
	}
	streams := []string{e.Outbox().Stream}
	if usesAnyStream(e) {
		recorded, err := provenance.Read(ctx, e.DB.SQL, e.DB.Table)
		if err != nil {
			return err
		}
		streams = recorded.Streams
	}
	auditor := newAuditor(e, *a.Facts.Checkpoint)
	for _, stream := range streams {
		found, err := auditor.FindConsumersAhead(ctx, stream)
		if err != nil {
			return err
		}
		a.consumersAhead = append(a.consumersAhead, found...)
	}
	return nil
}
