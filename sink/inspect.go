package sink

// NATS may have restarted with damaged files whenever it was out of reach. So the chain inspects the stream before the next
// event is sent: at a session's start, after a reconnect, and after a time in which the stream didn't answer.

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/nats-io/nats.go"

	"outbox-relay/sink/window"
)

// errStreamWasAway starts a resync, and so an inspection, before the first event after a failed look at an idle stream.
var errStreamWasAway = errors.New("the stream was out of reach a moment ago: reading it before the next event")

// inspector is implemented by a Listener that looks for such damage. The methods are documented in relay/internal/audit.
type inspector interface {
	InspectEnd(ctx context.Context, acknowledged uint64) error
	InspectConsumers(ctx context.Context, stream string, resendsUntil uint64) error
	NoteStored(window.Stored)
	NoteOmitted(commit pglogrepl.LSN)
	ListStreams() []string
}

// noInspector stands in for a Listener that is no inspector.
type noInspector struct{}

func (noInspector) InspectEnd(context.Context, uint64) error               { return nil }
func (noInspector) InspectConsumers(context.Context, string, uint64) error { return nil }
func (noInspector) NoteStored(window.Stored)                               {}
func (noInspector) NoteOmitted(pglogrepl.LSN)                              {}
func (noInspector) ListStreams() []string                                  { return nil }

func inspectorOf(listener Listener) inspector {
	if i, inspects := listener.(inspector); inspects {
		return i
	}
	return noInspector{}
}

func (ch *Chain) isInspectionDue() bool { return ch.inspectedOn.Load() != ch.client.wire.dialed.Load() }

// askForInspection is called if the stream hasn't answered. Its server may have restarted without breaking our connection.
func (ch *Chain) askForInspection() { ch.inspectedOn.Store(nil) }

// inspectEnd asks the inspector to read the last acknowledged message, if an inspection is due. The caller holds the sending token.
func (ch *Chain) inspectEnd(ctx context.Context) error {
	if !ch.isInspectionDue() {
		return nil
	}
	ch.mu.Lock()
	acknowledged := ch.window.Acknowledged()
	accounted, _ := ch.window.Unaccounted()
	ch.mu.Unlock()
	if acknowledged == accounted { // the inspector knows the last event, and later messages are other publishers'
		acknowledged = 0
	}
	return ch.inspector.InspectEnd(ctx, acknowledged)
}

// inspect makes a whole inspection, if one is due. The caller holds the sending token, and has compared the stream's last
// sequence with the window.
func (ch *Chain) inspect(ctx context.Context) error {
	if !ch.isInspectionDue() {
		return nil
	}
	conn := ch.client.wire.dialed.Load()
	if err := ch.inspectEnd(ctx); err != nil {
		return err
	}
	ch.mu.Lock()
	accounted, unanswered := ch.window.Unaccounted()
	if ch.window.Others(time.Now()) != "" { // the next sequences may have been theirs
		unanswered = 0
	}
	ch.mu.Unlock()
	if err := ch.inspector.InspectConsumers(ctx, ch.client.config.Stream.Name, accounted+uint64(unanswered)); err != nil {
		return err
	}
	if conn.life.Err() != nil {
		return nats.ErrDisconnected
	}
	ch.inspectedOn.Store(conn)
	return nil
}
