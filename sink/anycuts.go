package sink

import (
	"context"
	"strings"

	"outbox-relay/internal/base/route"
	"outbox-relay/internal/streamview"
	"outbox-relay/sink/internal/keyed"
	"outbox-relay/sink/window"
)

// tryLink checks that a request gets through behind all copies. If JetStream is unreadable, that shows only the way to the nearest server.
func (s *anySender) tryLink(ctx context.Context) error {
	s.client.wire.flush()
	if _, err := s.client.View().NewLookup().ListNames(ctx, streamview.TestToken); route.IsTransient(err) {
		return err
	}
	return nil
}

// finishTrial finds out whether the copy that was just sent has cut the connection: see window.Trial.
func (s *anySender) finishTrial(ctx context.Context, c keyed.Copy) {
	s.client.wire.flush()
	isCut := s.client.isLinkCut(ctx, s.tryLink)
	isClosed := s.client.nc.IsClosed()
	if ctx.Err() == nil || isClosed {
		s.do(func(w *keyed.Window) { w.NoteTrial(c.Reply, isCut || isClosed) })
	}
}

// Trial names a suspect for the next session. The client library has no error value for a control line that is too long.
//
// Source: overMaxControlLineLimit in nats-server's server/parser.go.
func (s *anySender) Trial() (trial window.Trial) {
	closed := s.client.closed.Load()
	isLineTooLong := closed != nil && strings.Contains(strings.ToLower((*closed).Error()), "maximum control line")
	s.do(func(w *keyed.Window) { trial = w.Trial(isLineTooLong) })
	return trial
}
