package sink

import (
	"context"
	"errors"
	"fmt"

	"outbox-relay/internal/streamview"
)

// View returns a reader of the configured stream for the operator's commands. It is valid until Close.
func (c *Client) View() *streamview.Stream {
	return streamview.New(c.nc, c.api, c.config.Stream.Name, func(ctx context.Context, request, body string, answer any) error {
		err := c.call(ctx, request, body, answer)
		if denied, ok := errors.AsType[*DeniedError](err); ok {
			return fmt.Errorf("%w: grant %s to the relay's user, as deploy/nats/permissions.conf does", streamview.ErrDenied, denied.Subject)
		}
		return err
	})
}
