package sink

import (
	"context"
	"errors"
	"fmt"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
)

// ContinueStream opens the stream like OpenStream. If the stream has never had a message, ContinueStream makes it begin at
// owner.FirstSequence, by purging up to that sequence.
//
// The stream setting first_seq would be simpler, but it makes nats-server 2.10.27 empty the stream at each restart. Source:
// newFileStoreWithCreated in nats-server's server/filestore.go.
func (c *Client) ContinueStream(ctx context.Context, owner StreamConfig) (Stream, error) {
	s, err := c.OpenStream(ctx, owner)
	if err != nil || s.Last > 0 || owner.FirstSequence <= 1 {
		return s, err
	}
	err = c.call(ctx, "STREAM.PURGE."+owner.Name, fmt.Sprintf(`{"seq":%d}`, owner.FirstSequence), new(struct{}))
	if errors.As(err, new(*DeniedError)) {
		// The relay isn't permitted to purge the stream, so suggest a shell command for an administrator. The command first
		// checks that the stream has never had a message, in case it is run against the wrong NATS server.
		shell := quote.StreamCommand("info", owner.Name, "--json") + " | jq -e '.state.last_seq == 0' && " +
			quote.StreamCommand("purge", owner.Name, fmt.Sprintf("--force --seq=%d", owner.FirstSequence))
		return s, &fault.Error{What: fmt.Sprintf("the relay's user may not update stream %s", owner.Name), Cause: err, Shell: shell,
			Remedy: "run this command with the OUTBOX_NATS_USER or OUTBOX_NATS_CREDS of a NATS administrator; " +
				"or run the following as an administrator, and then this command again: " + shell}
	}
	if err != nil {
		return s, fmt.Errorf("move stream %s to sequence %d: %w", owner.Name, owner.FirstSequence, err)
	}
	return c.OpenStream(ctx, owner)
}
