package sink

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/fault"
	"outbox-relay/sink/route"
	"outbox-relay/sink/streamview"
)

// View returns a reader of the configured stream for the operator's commands. It is valid until Close.
func (c *Client) View() *streamview.Stream {
	view := streamview.New(c.link(c.callForView), c.config.Stream.Name)
	view.IgnoresInterest = c.config.IgnoresInterest
	return view
}

// link returns the connection for package streamview, which then makes its requests to JetStream's API through call.
func (c *Client) link(call streamview.CallFunc) streamview.Link {
	return streamview.Link{Conn: c.nc, API: c.api, Call: call, Send: c.sendForView, Ask: c.askForMessage, Memory: &c.streams}
}

// callForView makes a JetStream API request for package streamview. Those for a stream's state and for the names of streams also
// show whether the server reaches a leader.
func (c *Client) callForView(ctx context.Context, request, body string, answer any) error {
	call := func() error { return c.callAndClassify(ctx, request, body, answer) }
	if info, isInfo := answer.(*jetstream.StreamInfo); isInfo {
		return c.askLeader(ctx, func() error {
			*info = jetstream.StreamInfo{}
			if err := call(); err != nil {
				return err
			}
			return streamview.CheckLeader(info)
		})
	}
	if request != "STREAM.NAMES" {
		return call()
	}
	err := c.askLeader(ctx, call)
	c.noteClusterAnswer(err)
	return err
}

// callAndClassify wraps permanent errors, such as a denied request, with route.MarkUnreadable.
func (c *Client) callAndClassify(ctx context.Context, request, body string, answer any) error {
	conn := c.wire.dialed.Load()
	err := c.call(ctx, request, body, answer)
	denied, isDenied := errors.AsType[*DeniedError](err)
	switch {
	case err == nil:
		c.apiAnsweredOn.Store(conn)
	case isDenied && strings.HasPrefix(denied.Subject, c.config.InboxPrefix+"."):
		// The relay lacks the permission to subscribe to its reply subjects. So it can't receive any replies, not even acks for its events.
		return &fault.Error{What: "NATS denies subscribing to replies on " + c.config.InboxPrefix + ".>", Remedy: grantInbox, Cause: streamview.ErrDenied}
	case isDenied:
		return route.MarkUnreadable(fmt.Errorf("%w: grant %s to the relay's user", streamview.ErrDenied, denied.Subject))
	case errors.Is(err, jetstream.ErrJetStreamNotEnabled), errors.Is(err, jetstream.ErrJetStreamNotEnabledForAccount):
		return route.MarkUnreadable(err)
	case errors.Is(err, nats.ErrNoResponders) && c.apiAnsweredOn.Load() != conn:
		// "No responders" normally means a temporary outage. But JetStream has never answered on this connection, so treat the
		// error as permanent.
		return route.MarkUnreadable(err)
	case errors.Is(err, context.DeadlineExceeded) && c.config.IgnoresInterest && c.apiAnsweredOn.Load() != conn && c.Connected():
		// Behind a leaf node, a denied request just times out, so treat this timeout as a denial. That is safe here: with
		// OUTBOX_ON_NO_CONSUMER=publish, the relay can send events without reading stream settings.
		return route.MarkUnreadable(err)
	}
	return err
}

// sendForView sends a request for package streamview, and returns the subscription for its replies.
func (c *Client) sendForView(ctx context.Context, request *nats.Msg) (*nats.Subscription, error) {
	ctx, cancel := c.patient(ctx, false)
	defer cancel()
	replies, err := c.sendRequest(ctx, request)
	if denied, ok := errors.AsType[*DeniedError](err); ok {
		return nil, &streamview.Denial{Subject: denied.Subject}
	}
	return replies, err
}
