package audit

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/store/provenance"
	"outbox-relay/internal/streamview"
	"outbox-relay/outbox/event"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

// InspectEnd reads the last message that the relay's own stream has acknowledged. If that is missing, and retention can't explain
// it, InspectEnd records a hole. If another message has taken its place, the error is window.ErrForgotten.
//
// acknowledged is the highest sequence in an ack that NoteStored hasn't got yet, or 0.
func (a *Auditor) InspectEnd(ctx context.Context, acknowledged uint64) error {
	a.mu.Lock()
	sequence := a.last.sequence
	id := event.MessageID(string(a.last.id), a.last.run)
	a.mu.Unlock()
	if acknowledged > sequence {
		sequence = acknowledged
		id = ""
	}
	if sequence == 0 {
		return a.inspectForeignEnd(ctx)
	}
	first, err := a.findHole(ctx, sequence, id)
	if err != nil || first == 0 {
		return err
	}
	return a.recordHole(ctx, first, sequence)
}

// findHole returns the first sequence of the hole that includes a message, or 0 if there is no such hole. The id may be empty.
func (a *Auditor) findHole(ctx context.Context, sequence uint64, id string) (uint64, error) {
	if mayBeMissing, err := a.readMessage(ctx, sequence, id); err != nil || !mayBeMissing {
		return 0, err
	}
	return a.config.Client.View().FindHole(ctx, sequence)
}

// readPause follows a failure to read a message. That read may have broken the connection, and would do so at each reconnect.
const readPause = 30 * time.Second

// readMessage compares the message at a sequence with the id, unless that is empty.
//
// A stream can take events while its messages can't be read: its cluster may lack a leader, or the link may be too slow for
// a large message. The stream's count of messages decides then.
func (a *Auditor) readMessage(ctx context.Context, sequence uint64, id string) (mayBeMissing bool, _ error) {
	view := a.config.Client.View()
	if time.Since(a.readFailedAt) > readPause {
		found, err := a.config.Client.MessageID(ctx, view.Name, sequence)
		if err == nil && id != "" && found != id {
			return false, fmt.Errorf("%w: message %d of stream %s is no longer event %s", window.ErrForgotten, sequence, view.Name, id)
		}
		if err == nil || sink.Gone(err) {
			return err != nil, nil
		}
		a.readFailedAt = time.Now()
	}
	info, err := view.Info(ctx)
	return streamview.HasHoles(info.State), err
}

// inspectForeignEnd is InspectEnd for a checkpoint at another publisher's message, which that publisher may have deleted. A hole
// there counts only if the checkpoint's event is missing, too.
func (a *Auditor) inspectForeignEnd(ctx context.Context) error {
	cp := a.config.Checkpoint
	if cp.Sequence == 0 || cp.Position.Ordinal == 0 {
		return nil
	}
	first, err := a.findHole(ctx, cp.Sequence, "")
	if err != nil || first == 0 {
		return err
	}
	filters := a.config.Patterns
	if len(filters) == 0 {
		filters = []string{streamview.AnySubject}
	}
	newest, err := a.config.Client.View().Last(ctx, filters...)
	if err != nil || newest == nil {
		return err
	}
	at, isEvent := newest.Position()
	if !isEvent || cp.Position.Compare(event.Position{Commit: pglogrepl.LSN(at.Commit), Ordinal: at.Ordinal}) <= 0 {
		return nil
	}
	return a.recordHole(ctx, first, cp.Sequence)
}

func (a *Auditor) recordHole(ctx context.Context, first, last uint64) error {
	return a.config.UseFacts(ctx, func(ctx context.Context, facts *provenance.Record) error {
		hole, err := facts.NoteHole(ctx, first, last)
		if hole != nil && err == nil {
			a.config.Report.Log.Error("the stream lacks messages that it had stored: the relay doesn't resend them by itself", "reason", hole.String(),
				"remedy", "unless they were deleted on purpose, run `outbox-relay verify --repair`; `outbox-relay status` has the details")
			a.config.Report.Board.AskForSurvey()
		}
		return err
	})
}
