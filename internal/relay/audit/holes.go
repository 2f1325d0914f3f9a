package audit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/base/seqset"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/event"
	"outbox-relay/sink"
	"outbox-relay/sink/streamview"
	"outbox-relay/sink/window"
)

var errNoAnswerYet = errors.New("NATS hasn't answered in time")

// lastMessage is the last message that the relay's own stream has acknowledged. Its sequence is 0 if there is none.
type lastMessage struct {
	sequence uint64
	// id is empty if it isn't known.
	id string
	// isForeign is true for a checkpoint at another publisher's message, which that publisher may have deleted.
	isForeign bool
}

// isReplacedBy reports whether the id that the stream has at the message's sequence proves that another message is there.
func (m lastMessage) isReplacedBy(id string) bool { return m.id != "" && id != m.id }

// findLastMessage returns the last acknowledged message. Its argument is sink.OwnStream.Acknowledged.
func (a *Auditor) findLastMessage(acknowledged uint64) lastMessage {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch cp := a.config.Checkpoint; {
	case acknowledged > a.last.sequence:
		return lastMessage{sequence: acknowledged}
	case a.last.sequence == 0 && cp.Position.Ordinal > 0:
		return lastMessage{sequence: cp.Sequence, isForeign: true}
	}
	return lastMessage{sequence: a.last.sequence, id: event.MessageID(string(a.last.id), a.last.run)}
}

// newEndInspection returns the inspection that reads the last acknowledged message, and records a hole if that is missing. Events
// are published from the deadline on. If the search isn't finished just before then, Recheck takes it over.
func (a *Auditor) newEndInspection(acknowledged uint64, deadline time.Time) inspection {
	last := a.findLastMessage(acknowledged)
	handover := deadline.Add(-marginBefore(deadline))
	return func(session context.Context) error {
		postponed := make(chan error, 1)
		overdue := time.AfterFunc(time.Until(handover), func() { postponed <- a.postpone(session, last, errNoAnswerYet) })
		hole, err := a.findHoleWithRetries(session, last, handover)
		isInTime := overdue.Stop()
		if errors.Is(err, window.ErrForgotten) {
			return cmp.Or(a.recordHoleIfOverdue(session, last, deadline), err)
		}
		if isInTime {
			postponed <- a.postpone(session, last, err)
		}
		return cmp.Or(<-postponed, a.recordOrPostponeHole(session, hole))
	}
}

// recordHoleIfOverdue records a replaced message as a hole if the deadline is over, and so publishing has resumed.
// Otherwise the next start finds it by itself.
func (a *Auditor) recordHoleIfOverdue(ctx context.Context, replaced lastMessage, deadline time.Time) error {
	if time.Now().Before(deadline) {
		return nil
	}
	return a.storeHole(ctx, provenance.Hole{First: replaced.sequence, Last: replaced.sequence, MayBeginEarlier: true})
}

// RecordHoleAtCheckpoint inspects the checkpoint's message for a caller that is about to move the checkpoint, and needs no Run.
// natsCtx limits the requests to NATS. It ignores a replaced message, about which package recovery decides.
func (a *Auditor) RecordHoleAtCheckpoint(ctx, natsCtx context.Context) error {
	last := a.findLastMessage(0)
	hole, err := a.findHole(natsCtx, last)
	if errors.Is(err, window.ErrForgotten) {
		return nil
	}
	return cmp.Or(a.recordOrPostponeHole(ctx, hole), a.postpone(ctx, last, err))
}

// findHoleWithRetries repeats findHole until a time, if the cluster lacks a leader and the stream's state allows a hole.
func (a *Auditor) findHoleWithRetries(ctx context.Context, last lastMessage, until time.Time) (provenance.Hole, error) {
	const pause = 250 * time.Millisecond
	for {
		hole, err := a.findHole(ctx, last)
		if !streamview.IsLeaderless(err) || hole.Last > 0 || time.Until(until) < pause {
			return hole, err
		}
		info, unread := a.config.Client.View().Info(ctx)
		if unread == nil && !streamview.MayHaveHole(info, last.sequence) || wait.For(ctx, pause) != nil {
			return hole, err
		}
	}
}

// findHole returns the hole that ends with the message, or the zero value. If another message has taken its place, the error is
// window.ErrForgotten. If only the hole's beginning wasn't found, it returns both a hole and an error.
func (a *Auditor) findHole(ctx context.Context, last lastMessage) (provenance.Hole, error) {
	if last.sequence == 0 {
		return provenance.Hole{}, nil
	}
	view := a.config.Client.View()
	request := requestKind{stream: view.Name}
	if err := a.unanswered.begin(request); err != nil {
		return provenance.Hole{}, err
	}
	// A read of a message times out only on an idle connection. Acks keep the connection busy, so it needs this deadline.
	ctx, cancel := context.WithTimeout(ctx, silencePause)
	defer cancel()
	var first uint64
	isMissing, err := a.isEventMissing(ctx, last)
	if isMissing {
		first, err = view.FindHole(ctx, last.sequence)
	}
	if !streamview.IsUnanswered(err) {
		a.unanswered.noteAnswered(request)
	}
	if first == 0 {
		return provenance.Hole{}, err
	}
	return provenance.Hole{First: first, Last: last.sequence, MayBeginEarlier: err != nil}, err
}

// isEventMissing reports whether the stream lacks the message. Another publisher's message counts only if the checkpoint's event is
// missing, too.
func (a *Auditor) isEventMissing(ctx context.Context, last lastMessage) (bool, error) {
	stream := a.config.Client.View().Name
	found, err := a.config.Client.MessageID(ctx, stream, last.sequence)
	switch {
	case err == nil && last.isReplacedBy(found):
		return false, fmt.Errorf("%w: message %d of stream %s is no longer event %s", window.ErrForgotten, last.sequence, stream, last.id)
	case !sink.Gone(err):
		return false, err
	case last.isForeign:
		return a.endsBeforeCheckpoint(ctx)
	}
	return true, nil
}

// endsBeforeCheckpoint reports whether the stream's newest event is older than the checkpoint's.
func (a *Auditor) endsBeforeCheckpoint(ctx context.Context) (bool, error) {
	filters := a.config.Patterns
	if len(filters) == 0 {
		filters = []string{streamview.AnySubject}
	}
	newest, err := a.config.Client.View().Last(ctx, filters...)
	if err != nil || newest == nil {
		return false, err
	}
	at, isEvent := newest.Position()
	return isEvent && a.config.Checkpoint.Position.Compare(event.Position{Commit: pglogrepl.LSN(at.Commit), Ordinal: at.Ordinal}) > 0, nil
}

// recordOrPostponeHole leaves a hole to Recheck if it can't tell yet whether a refill takes care of it.
func (a *Auditor) recordOrPostponeHole(ctx context.Context, found provenance.Hole) error {
	err := a.recordHole(ctx, found)
	if errors.Is(err, errNotCompared) {
		return a.postpone(ctx, lastMessage{sequence: found.Last}, err)
	}
	return err
}

// recordHole records the part of a hole that no refill takes care of, or returns errNotCompared. It does nothing for the zero value.
func (a *Auditor) recordHole(ctx context.Context, found provenance.Hole) error {
	if found.Last == 0 {
		return nil
	}
	hole := seqset.Between(found.First, found.Last)
	if err := a.compareRecent(ctx, hole); err != nil {
		return err
	}
	rest, err := a.findUnrefillableRange(ctx, hole)
	if err != nil || rest.Last == 0 {
		return err
	}
	found.First = rest.First
	found.Last = rest.Last
	return a.storeHole(ctx, found)
}

func (a *Auditor) storeHole(ctx context.Context, found provenance.Hole) error {
	return a.config.UseFacts(ctx, func(ctx context.Context, facts *provenance.Record) error {
		hole, err := facts.NoteHole(ctx, found)
		if hole != nil && err == nil {
			a.config.Report.Log.Error("the stream lacks messages that it had stored: the relay doesn't resend them by itself", "reason", hole.String(),
				"remedy", "unless they were deleted on purpose, run `outbox-relay verify --repair` as the table's owner; `outbox-relay status` has the details")
			a.config.Report.Board.AskForSurvey()
		}
		return err
	})
}
