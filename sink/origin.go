package sink

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"slices"

	"outbox-relay/sink/window"
)

// Origin returns this outbox's value for the header Outbox-Origin-Id. It is short, since every message has it, and stays the
// same after a failover.
func (c StreamConfig) Origin() string {
	sum := sha256.Sum256([]byte(c.SystemID + "/" + c.Slot))
	return hex.EncodeToString(sum[:4])
}

// originSample is how many messages at the end of a stream LastWithOrigin reads.
const originSample = 32

// LastWithOrigin returns the newest message that has the header Outbox-Origin-Id, or nil if none of the last originSample messages has it.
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
