package startup

import (
	"context"
	"fmt"
	"slices"
	"time"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/recovery/adoption"
	"outbox-relay/sink/window"
)

// actions has the function that carries out each action of a plan.
var actions = map[adoption.Action]func(*Adoption, context.Context) error{
	adoption.KeepSource:           func(*Adoption, context.Context) error { return nil }, // Apply has done that.
	adoption.CheckSilence:         (*Adoption).checkSilence,
	adoption.TakeStream:           (*Adoption).takeStream,
	adoption.AnnounceLoss:         (*Adoption).announceLoss,
	adoption.CreateStream:         (*Adoption).createStream,
	adoption.ContinueStream:       (*Adoption).continueStream,
	adoption.AwaitSilence:         (*Adoption).awaitSilence,
	adoption.RecordConsumers:      (*Adoption).recordConsumers,
	adoption.RecordUndone:         (*Adoption).recordUndone,
	adoption.RecordMissed:         (*Adoption).recordMissed,
	adoption.MarkRows:             (*Adoption).markRows,
	adoption.DropSlot:             (*Adoption).dropSlot,
	adoption.CreateSlot:           (*Adoption).createSlot,
	adoption.FindLeftOutRows:      (*Adoption).recordLeftOutRows,
	adoption.LeaveSlotToNextStart: func(*Adoption, context.Context) error { return nil },
	adoption.RecordLoss:           (*Adoption).recordLoss,
	adoption.LeaveStream:          (*Adoption).leaveStream,
	adoption.RenameStream:         (*Adoption).renameStream,
	adoption.ContinueAtEnd:        (*Adoption).continueAtEnd,
	adoption.AcceptTimeline:       (*Adoption).acceptTimeline,
	adoption.SkipMissedRows:       (*Adoption).skipMissedRows,
	adoption.OrderBackfill:        (*Adoption).orderBackfill,
	adoption.BeginAtSlot:          (*Adoption).beginAtSlot,
	adoption.RenewCheckpoint:      (*Adoption).renewCheckpoint,
}

// checkSilence fails at the first new event, since nothing has told the other relay to stop yet.
func (a *Adoption) checkSilence(ctx context.Context) error { return a.watchStream(ctx, 0) }

// awaitSilence gives the other relay time to notice the takeover, and its last messages time to arrive.
func (a *Adoption) awaitSilence(ctx context.Context) error {
	if err := a.watchStream(ctx, 3*a.Request.Silence); err != nil {
		if a.Move.Owner {
			return fmt.Errorf("THE STREAM NOW BELONGS TO THIS CLUSTER (to undo that, run adopt on the other one), but the move isn't finished: %w", err)
		}
		return err
	}
	return a.noteTakeover(ctx, a.conns.System.ID)
}

// watchStream returns once the stream has had no new event for the requested time. An event that arrives after the grace period
// is an error. Messages on subjects that the relay doesn't use are ignored.
func (a *Adoption) watchStream(ctx context.Context, grace time.Duration) error {
	e := a.conns
	last := e.Stream.Last
	began := time.Now()
	for quiet := began; time.Since(quiet) < a.Request.Silence; {
		if err := wait.For(ctx, time.Second); err != nil {
			return err
		}
		stream, err := e.OpenStream(ctx, a.Facts.Checkpoint)
		if err != nil {
			return err
		}
		e.Stream = stream
		tail, err := e.Client.Tail(ctx, e.Stream, last, int(e.Stream.Last-last))
		if err != nil {
			return err
		}
		last = e.Stream.Last
		if !slices.ContainsFunc(tail, func(m window.Message) bool { return m.Other == "" }) {
			continue
		}
		quiet = time.Now()
		if quiet.Sub(began) > grace {
			return &fault.Error{What: fmt.Sprintf("another relay still publishes events to stream %s: message %d is new", e.Stream.Name, last),
				Remedy: "check both URLs; if this database replaces the other one, stop the other relay, and run this again"}
		}
	}
	return nil
}

func (a *Adoption) takeStream(ctx context.Context) error {
	if err := a.noteTakeover(ctx, a.conns.System.ID); err != nil {
		return err
	}
	if err := a.conns.Client.Own(ctx, a.configured.Stream); err != nil {
		return err
	}
	a.expectOwner("", "")
	return nil
}

func (a *Adoption) announceLoss(ctx context.Context) error {
	a.isLossAnnounced = true
	return a.note(ctx, (*provenance.Record).AnnounceLoss)
}

func (a *Adoption) createStream(ctx context.Context) (err error) {
	a.conns.Stream, err = a.conns.Client.OpenStream(ctx, a.configured.Stream)
	return err
}

// continueStream makes a new or empty stream begin right after the checkpoint's sequence. Events that are sent again then get the
// same sequences as in the lost stream, so a mirror that already has them doesn't store them twice.
//
// Once moved, the stream looks intact, so a halted relay would resume before the loss is recorded. The lock makes the relay wait.
func (a *Adoption) continueStream(ctx context.Context) (err error) {
	if err := a.conns.DB.Store.Lock(ctx); err != nil {
		return err
	}
	config := a.configured.Stream
	config.FirstSequence = a.Facts.Checkpoint.Sequence + 1
	a.conns.Stream, err = a.conns.Client.ContinueStream(ctx, config)
	return err
}

func (a *Adoption) recordConsumers(ctx context.Context) error {
	return a.note(ctx, func(r *provenance.Record, ctx context.Context) error {
		_, err := r.NoteConsumersAhead(ctx, a.consumersAhead...)
		return err
	})
}

func (a *Adoption) recordUndone(ctx context.Context) error {
	return a.visitLaterMessages(ctx, func(messages []window.Message) error { return a.lineage.recordUndone(ctx, a.conns, messages) })
}

func (a *Adoption) recordMissed(ctx context.Context) error {
	return a.note(ctx, (*provenance.Record).NoteMissed)
}

// markRows marks the rows whose events are among the messages after the checkpoint, and moves the checkpoint along.
func (a *Adoption) markRows(ctx context.Context) error {
	e := a.conns
	// Treat the checkpoint as cleanly stopped, so that recordPart skips gone messages. The operator has consented to that.
	cp := recovery.AfterCleanStop(*a.Facts.Checkpoint)
	rows, err := loadRowRecorder(ctx, e, cp, nil, reusedIDLog{})
	if err != nil {
		return err
	}
	return a.visitLaterMessages(ctx, func(messages []window.Message) error {
		_, err := rows.recordPart(ctx, &cp, messages)
		return err
	})
}

func (a *Adoption) dropSlot(ctx context.Context) error {
	db := a.conns.DB
	_, err := db.SQL.Exec(ctx, `select pg_catalog.pg_drop_replication_slot($1)`, db.Table.Slot)
	return fault.Wrap(err, "drop slot %s", db.Table.Slot)
}

func (a *Adoption) createSlot(ctx context.Context) error {
	state, err := a.conns.DB.Table.State(ctx, a.conns.DB.SQL)
	if err != nil {
		return err
	}
	a.publication = state.Publication
	if a.Move.Rows {
		if err := a.recordSlotGap(ctx); err != nil {
			return err
		}
	}
	_, err = createSlot(ctx, a.conns)
	return err
}
