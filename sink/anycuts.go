package sink

import (
	"context"
	"strings"

	"outbox-relay/sink/keyed"
	"outbox-relay/sink/route"
	"outbox-relay/sink/streamview"
	"outbox-relay/sink/window"
)

// tryLink flushes the buffered messages, and then tests the connection with a JetStream API request. A denied request counts as
// success, although it proves only that the nearest server is reachable.
func (s *anySender) tryLink(ctx context.Context) error {
	s.client.wire.flush()
	if _, err := s.client.View().NewLookup().ListNames(ctx, streamview.TestToken); route.IsTransient(err) {
		return err
	}
	return nil
}

// finishTrial runs after sending a message that is suspected of making a server close the connection. It tests whether the
// connection has survived, and tells s.window the result.
func (s *anySender) finishTrial(ctx context.Context, c keyed.Copy) {
	s.client.wire.flush()
	isCut := s.client.isLinkCut(ctx, s.tryLink)
	isClosed := s.client.nc.IsClosed()
	if ctx.Err() == nil || isClosed {
		s.do(func(w *keyed.Window) { w.NoteTrial(c.Reply, isCut || isClosed) })
	}
}

// Trial returns the event that is suspected of making NATS close the connection. The next session tests that event by sending it alone.
//
// One possible cause is a subject that is too long. Trial detects that from the error's text, since the client library has no
// error value for it. Source: overMaxControlLineLimit in nats-server's server/parser.go.
func (s *anySender) Trial() (trial window.Trial) {
	closed := s.client.closed.Load()
	isLineTooLong := closed != nil && strings.Contains(strings.ToLower((*closed).Error()), "maximum control line")
	s.do(func(w *keyed.Window) { trial = w.Trial(isLineTooLong) })
	return trial
}
