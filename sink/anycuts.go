package sink

import (
	"context"
	"strings"

	"outbox-relay/internal/base/route"
	"outbox-relay/internal/streamview"
	"outbox-relay/sink/internal/keyed"
	"outbox-relay/sink/window"
)

// tryLink flushes the buffered messages, and then tests the connection with a JetStream API request. If the relay's user lacks
// the permission for that request, the test shows only that the directly connected server is reachable.
func (s *anySender) tryLink(ctx context.Context) error {
	s.client.wire.flush()
	if _, err := s.client.View().NewLookup().ListNames(ctx, streamview.TestToken); route.IsTransient(err) {
		return err
	}
	return nil
}

// finishTrial checks whether the message that was just sent alone made a server close the connection. It passes the result to
// keyed.Window.NoteTrial.
func (s *anySender) finishTrial(ctx context.Context, c keyed.Copy) {
	s.client.wire.flush()
	isCut := s.client.isLinkCut(ctx, s.tryLink)
	isClosed := s.client.nc.IsClosed()
	if ctx.Err() == nil || isClosed {
		s.do(func(w *keyed.Window) { w.NoteTrial(c.Reply, isCut || isClosed) })
	}
}

// Trial returns which event may have made NATS close the connection, so that the next session can test that event by sending it alone.
//
// NATS also closes the connection if a subject is too long. The client library has no error value for this case, so it is
// recognized by the error's text. Source: overMaxControlLineLimit in nats-server's server/parser.go.
func (s *anySender) Trial() (trial window.Trial) {
	closed := s.client.closed.Load()
	isLineTooLong := closed != nil && strings.Contains(strings.ToLower((*closed).Error()), "maximum control line")
	s.do(func(w *keyed.Window) { trial = w.Trial(isLineTooLong) })
	return trial
}
