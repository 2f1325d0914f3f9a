package sink

import (
	"context"
	"errors"
	"fmt"

	"outbox-relay/internal/fault"
	"outbox-relay/sink/streamview"
)

// ErrOwner says that the stream belongs to another relay.
var ErrOwner = errors.New("belongs to another relay")

// Own writes into the stream's metadata that it belongs to this relay. A relay that had it reads that within
// half a minute, and stops. The rest of the configuration stays as it is, also what this client doesn't know
// of it. Without the permission to update the stream, the error is a *fault.Error with the command.
func (c *Client) Own(ctx context.Context, owner StreamConfig) error {
	err := streamview.New(c.link(c.call), owner.Name).Update(ctx, map[string]string{metaSystem: owner.SystemID, metaSlot: owner.Slot}, nil)
	if errors.As(err, new(*DeniedError)) {
		shell := owner.OwnCommand()
		return &fault.Error{What: fmt.Sprintf("the relay's user may not update stream %s", owner.Name), Cause: err, Shell: shell,
			Remedy: "run this command with the OUTBOX_NATS_USER or OUTBOX_NATS_CREDS of a NATS administrator; " +
				"or run the following as an administrator, and then this command again: " + shell}
	}
	return err
}

// OwnCommand returns the command that does the same as Client.Own.
func (c StreamConfig) OwnCommand() string {
	return edited(c.Name, fmt.Sprintf(`.metadata["%s"] = "%s" | .metadata["%s"] = "%s"`, metaSystem, c.SystemID, metaSlot, c.Slot))
}
