package adoption

import (
	"fmt"
	"strings"
	"time"

	"outbox-relay/internal/fault"
)

// describeSteps returns a step for each action.
func (f Facts) describeSteps(silence time.Duration, actions ...Action) (steps []Step) {
	for _, action := range actions {
		steps = append(steps, Step{Action: action, What: f.describe(action, silence)})
	}
	return steps
}

func (f Facts) describe(action Action, silence time.Duration) string {
	s := f.Stream
	cp := f.Checkpoint
	switch action {
	case KeepSource:
		return fmt.Sprintf("keep the source %s: this is right only if this database REPLACES the one that has published with it. "+
			"A new outbox, such as another tenant's, needs its own OUTBOX_SOURCE instead, or inboxes drop its events as repeats", f.DoubtfulSource)
	case CheckSilence:
		return fmt.Sprintf("check that nobody publishes to stream %s, by watching it for %s", s.Name, silence)
	case TakeStream:
		return fmt.Sprintf("write into stream %s that it belongs to this cluster, which STOPS the relay with slot %s of Postgres cluster %s",
			s.Name, s.OwnerSlot, s.OwnerSystem)
	case AnnounceLoss:
		return f.describeLoss()
	case CreateStream:
		return fmt.Sprintf("create stream %s from the OUTBOX_STREAM_* settings", s.Name)
	case ContinueStream:
		return f.describeEmptyStream()
	case AwaitSilence:
		return fmt.Sprintf("wait until no event has been published for %s", silence)
	case RecordConsumers:
		return "record that " + strings.Join(f.ConsumersAhead, "; and that ")
	case RecordUndone:
		return f.describeUndone()
	case RecordMissed:
		return "record that rows may stay unpublished: status reports that until you repair or accept it"
	case MarkRows:
		return fmt.Sprintf("mark rows as published if their events are among the %d messages after the checkpoint", f.countLaterMessages())
	case DropSlot:
		return fmt.Sprintf("drop slot %s with %d bytes of unread WAL: its events of outbox_emit and of deleted rows are LOST FOR GOOD, "+
			"and so is all that another program has yet to read from it", f.Slot.Name, f.Slot.UnreadBytes)
	case CreateSlot:
		return "create slot " + f.Slot.Name
	case FindLeftOutRows:
		return "look for rows that the old relay hasn't published: status reports them unless the next start publishes them"
	case LeaveSlotToNextStart, OrderBackfill:
		return f.describeNextStart()
	case RecordLoss:
		return f.describeNewEnd()
	case LeaveStream:
		return fmt.Sprintf("switch from stream %s to stream %s: the old stream's consumers get no more events", cp.Stream, s.Name)
	case RenameStream:
		return "write the stream's name into the checkpoint"
	case ContinueAtEnd:
		return fmt.Sprintf("continue after the last message of stream %s: this step loses no event, but those after position %s can REPEAT",
			s.Name, cp.Position)
	case AcceptTimeline:
		return fmt.Sprintf("continue on timeline %d without its history: only the rows show which events the server has lost", f.Database.Timeline)
	case SkipMissedRows:
		return "continue without the rows that the slot doesn't deliver; the slot keeps its events"
	case BeginAtSlot:
		return "begin at the new slot: the rows that are pending now stay unpublished until you replay them, " +
			"whatever OUTBOX_BACKFILL is later"
	case RenewCheckpoint:
		return "write a new checkpoint for the slot; " + f.describePendingRows()
	}
	return ""
}

func (f Facts) describeUndone() string {
	var findings []string
	if count := f.Stream.Undone; count > 0 {
		findings = append(findings, fmt.Sprintf("this database may have lost the events of %d published messages", count))
	}
	if count := f.Stream.Unchecked; count > 0 {
		findings = append(findings, fmt.Sprintf("%d published messages couldn't be checked against this database", count))
	}
	return "record that " + strings.Join(findings, ", and that ") + ", and log their ids where those are known: status then reports this until you run verify --accept-gaps"
}

func (f Facts) describeLoss() string {
	text := fmt.Sprintf("give up the messages that the stream has lost, up to sequence %d: only those that still have rows can be repaired",
		f.Checkpoint.Sequence)
	switch {
	case f.Stream.Content == Absent:
		return text + ". BEFORE YOU AGREE, " + fault.SaveNATSStore
	case f.IsResentByStart():
		return text + ". THIS ISN'T NEEDED: " + startInstead
	}
	return text
}

func (f Facts) describeEmptyStream() string {
	if f.Stream.Content == Absent {
		return fmt.Sprintf("create stream %s, which continues at sequence %d, from the OUTBOX_STREAM_* settings "+
			"(if yours had others, as a work queue does, create it first)", f.Stream.Name, f.Checkpoint.Sequence+1)
	}
	return fmt.Sprintf("move the empty stream %s forward, so that it continues at sequence %d", f.Stream.Name, f.Checkpoint.Sequence+1)
}

func (f Facts) describeNewEnd() string {
	s := f.Stream
	was := f.Checkpoint.Sequence
	if s.Last == 0 || s.Last == was {
		return "record the loss, and write the new stream into the checkpoint"
	}
	text := fmt.Sprintf("record the loss, and move the checkpoint from sequence %d to %d, the end of stream %s", was, s.Last, s.Name)
	if s.Last < was {
		text += fmt.Sprintf(". That uses sequences %d to %d again: mirrors and sources that have them skip the new messages, so recreate them",
			s.Last+1, was)
	}
	return text
}

func (f Facts) describeNextStart() string {
	const start = "let the next start create a new slot: "
	switch db := f.Database; {
	case db.FollowsRows:
		return start + "with OUTBOX_FOLLOW=rows, it publishes every pending row, even if the stream has it already"
	case !db.Backfills:
		return start + "the rows that are pending then stay unpublished until you replay them, if OUTBOX_BACKFILL stays false"
	case db.KeepsRows:
		return start + "it publishes ALL ROWS AGAIN, unless you set OUTBOX_BACKFILL=false"
	}
	return start + "it publishes every pending row, even if the stream has it already, unless you set OUTBOX_BACKFILL=false"
}

func (f Facts) describePendingRows() string {
	switch {
	case f.Database.KeepsRows:
		return "with OUTBOX_AFTER_PUBLISH=keep, the relay then publishes only rows that are inserted from now on"
	case !f.Database.Backfills:
		return "with OUTBOX_BACKFILL=false, the relay then publishes only rows that are inserted from now on"
	}
	return "the relay then publishes the rows that are still pending"
}
