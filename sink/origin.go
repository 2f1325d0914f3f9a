package sink

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"slices"

	"outbox-relay/sink/window"
)

// originHeader names the outbox that a message comes from. It has two hyphens, since Outbox-<column> carries
// a value that is too long for the subject.
const originHeader = "Outbox-Origin-Id"

// Origin returns the name that the owner's messages carry. It is short, since every message has it, and it
// is the same after a failover.
func (c StreamConfig) Origin() string {
	sum := sha256.Sum256([]byte(c.SystemID + "/" + c.Slot))
	return hex.EncodeToString(sum[:4])
}

// originSample is how many messages at the end of a stream LastWithOrigin reads.
const originSample = 32

// LastWithOrigin returns the newest message that names its outbox; nil if none of the stream's last messages does.
func (c *Client) LastWithOrigin(ctx context.Context, s Stream) (*window.Message, error) {
	messages := make([]window.Message, min(s.Last, originSample))
	if err := c.completeBlock(ctx, s, s.Last-uint64(len(messages)), messages); err != nil {
		return nil, err
	}
	for _, m := range slices.Backward(messages) {
		if m.Origin != "" {
			return &m, nil
		}
	}
	return nil, nil
}
