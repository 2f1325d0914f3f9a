package adoption

import "slices"

// Step is one change, with its description for the operator. The description names the events that can be lost or repeated.
type Step struct {
	Action Action
	What   string
}

// Action identifies the work of a step. A plan has its actions in the order of these constants. Each can be repeated, and the
// checkpoint is replaced last, so the same command finishes an interrupted one.
type Action int

// Facts.describe explains each action.
const (
	KeepSource Action = iota
	CheckSilence
	TakeStream
	// AnnounceLoss records only the intention, which RecordLoss confirms.
	AnnounceLoss
	CreateStream
	ContinueStream
	AwaitSilence
	RecordConsumers
	RecordUndone
	RecordMissed
	MarkRows
	DropSlot
	CreateSlot
	FindLeftOutRows
	LeaveSlotToNextStart

	RecordLoss
	LeaveStream
	RenameStream
	ContinueAtEnd
	AcceptTimeline
	SkipMissedRows
	OrderBackfill
	BeginAtSlot
	RenewCheckpoint
)

const actionCount = int(RenewCheckpoint) + 1

// IsFinal reports whether the action belongs to the transaction that ends a plan. FitOneTransaction can add earlier actions to it.
func (a Action) IsFinal() bool { return a >= RecordLoss }

// FitOneTransaction reports whether all remaining steps of a plan run in one transaction. They do if the first is a final action.
// They also do if the first is ContinueStream, unless a later step waits for another relay, or drops or creates the slot.
func FitOneTransaction(steps []Step) bool {
	if steps[0].Action != ContinueStream {
		return steps[0].Action.IsFinal()
	}
	return !slices.ContainsFunc(steps, func(s Step) bool {
		return s.Action == AwaitSilence || s.Action == DropSlot || s.Action == CreateSlot
	})
}

// listActions returns the actions for flags that checkFlags has accepted.
func (f Facts) listActions(flags Flags) (actions []Action) {
	chosen := f.chooseActions(flags)
	if chosen == [actionCount]bool{} {
		return nil
	}
	chosen[RecordConsumers] = len(f.ConsumersAhead) > 0
	for action := range Action(actionCount) {
		if chosen[action] {
			actions = append(actions, action)
		}
	}
	return actions
}

func (f Facts) chooseActions(flags Flags) [actionCount]bool {
	db := f.Database
	var move Move
	isResumed := false
	if f.movesWith(flags) {
		move = f.Move
		isResumed = f.IsInterrupted
	}
	startsOver := flags.HasAny(StartOver)
	// An operator who leaves for another stream loses no message by that, unless it is an incomplete copy of the old one.
	isIncompleteCopy := f.hasLostMessages() && f.Stream.LastOrigin == OurOrigin
	acceptsLoss := f.hasLostMessages() && flags.HasAny(StreamLost) && (f.Stream.Content != Absent || !f.Move.Stream)
	leaves := f.Move.Stream && flags.HasAny(StreamEnd) && !acceptsLoss
	recordsLoss := acceptsLoss || leaves && isIncompleteCopy
	skipsToEnd := leaves || flags.HasAny(StreamEnd) && f.countLaterMessages() > 0
	skipsRows := flags.HasAny(SkipMissed) && f.Slot.State == SlotMissedRows && !startsOver
	passesMessages := move.Rows || startsOver || skipsToEnd || recordsLoss

	return [actionCount]bool{
		CheckSilence:    move.Owner && flags&^IDsKept != 0,
		TakeStream:      move.Owner,
		AnnounceLoss:    recordsLoss,
		CreateStream:    leaves && f.Stream.Content == Absent,
		ContinueStream:  acceptsLoss && f.Stream.Last == 0,
		AwaitSilence:    f.usesOwnStream() && (move.Owner || move.Rows || isResumed),
		RecordUndone:    passesMessages && f.Stream.Undone+f.Stream.Unchecked > 0,
		RecordMissed:    skipsRows || move.Rows && f.hasUntraceableRows() || startsOver && (db.KeepsRows || !db.Backfills),
		MarkRows:        move.Rows && f.comparesMessages() && !f.hasLostMessages() && !db.KeepsRows,
		DropSlot:        startsOver && f.Slot.Exists,
		CreateSlot:      move.Rows && !f.Slot.Exists || startsOver && !db.Backfills,
		FindLeftOutRows: move.Rows && !db.FollowsRows && !f.hasUntraceableRows(),

		RecordLoss:      recordsLoss,
		LeaveStream:     leaves && !recordsLoss,
		RenameStream:    move.Stream || leaves,
		ContinueAtEnd:   skipsToEnd && !recordsLoss,
		AcceptTimeline:  flags.HasAny(StreamEnd) && db.LacksHistory && !startsOver,
		SkipMissedRows:  skipsRows,
		OrderBackfill:   startsOver && db.Backfills,
		BeginAtSlot:     startsOver && !db.Backfills,
		RenewCheckpoint: move.Rows,
	}
}
