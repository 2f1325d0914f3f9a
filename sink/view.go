package sink

import (
	"context"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go"

	"outbox-relay/internal/streamview"
)

// View returns a reader of the configured stream for the operator's commands. It is valid until Close.
func (c *Client) View() *streamview.Stream {
	return streamview.New(c.nc, c.api, c.config.Stream.Name, c.callForView, c.sendForView)
}

// callForView is a streamview.CallFunc.
func (c *Client) callForView(ctx context.Context, request, body string, answer any) error {
	err := c.call(ctx, request, body, answer)
	if denied, ok := errors.AsType[*DeniedError](err); ok {
		return fmt.Errorf("%w: grant %s to the relay's user, as deploy/nats/permissions.conf does", streamview.ErrDenied, denied.Subject)
	}
	return err
}

// sendForView is a streamview.SendFunc.
func (c *Client) sendForView(ctx context.Context, request *nats.Msg) (*nats.Subscription, error) {
	ctx, cancel := c.patient(ctx, false)
	defer cancel()
	replies, err := c.sendRequest(ctx, request)
	if denied, ok := errors.AsType[*DeniedError](err); ok {
		return nil, &streamview.Denial{Subject: denied.Subject}
	}
	return replies, err
}
