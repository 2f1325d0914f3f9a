package sink

import (
	"context"
	"errors"
	"fmt"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
)

// ContinueStream opens the stream like OpenStream. If the stream has never had a message, ContinueStream purges it up to
// owner.FirstSequence, so that the first message gets that sequence.
//
// It avoids the stream setting first_seq, with which nats-server 2.10.27 empties the stream at each restart. Source:
// newFileStoreWithCreated in nats-server's server/filestore.go.
func (c *Client) ContinueStream(ctx context.Context, owner StreamConfig) (Stream, error) {
	s, err := c.OpenStream(ctx, owner)
	if err != nil || s.Last > 0 || owner.FirstSequence <= 1 {
		return s, err
	}
	err = c.call(ctx, "STREAM.PURGE."+owner.Name, fmt.Sprintf(`{"seq":%d}`, owner.FirstSequence), new(struct{}))
	if errors.As(err, new(*DeniedError)) {
		// Suggest a shell command with which an administrator can do the purge. Their shell might point to another NATS server,
		// where a stream of this name holds data. So the command first checks that the stream has never had a message.
		shell := quote.StreamCommand("info", owner.Name, "--json") + " | jq -e '.state.last_seq == 0' && " +
			quote.StreamCommand("purge", owner.Name, fmt.Sprintf("--force --seq=%d", owner.FirstSequence))
		return s, &fault.Error{What: fmt.Sprintf("the relay's user may not update stream %s", owner.Name), Cause: err, Shell: shell,
			Remedy: "run this command with the OUTBOX_NATS_USER or OUTBOX_NATS_CREDS of an administrator; or run the following as an administrator, and then this command again: " + shell}
	}
	if err != nil {
		return s, fmt.Errorf("move stream %s to sequence %d: %w", owner.Name, owner.FirstSequence, err)
	}
	return c.OpenStream(ctx, owner)
}
