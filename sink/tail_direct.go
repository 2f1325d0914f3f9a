package sink

// Asking the stream's leader for thousands of messages one by one takes seconds. Since nats-server 2.11, a direct get returns a
// batch of messages at once.
//
// Any replica can answer a direct get, and a replica may lag. So the relay checks the last message of each batch with the
// leader, and asks the leader for every message that the batches lack. Source: getDirectRequest in nats-server's
// server/stream.go.

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/sink/streamview"
	"outbox-relay/sink/window"
)

const (
	// directGet is the JetStream API subject for direct gets. If the relay's user lacks the permission for it, the relay reads
	// the messages one by one instead.
	directGet = "DIRECT.GET."
	// directLeast is the smallest number of messages for which a direct get is worthwhile.
	directLeast = 256
	// directBytes limits the size of one batch.
	directBytes = 1 << 20
)

// prefetch fills as much of the block as it can by direct gets. The argument "first" is the sequence of block[0]. The result is
// false if direct gets fail. The caller should then stop using them, since each failure can cost a timeout.
func (c *Client) prefetch(ctx context.Context, stream string, first uint64, block []window.Message) bool {
	end := first + uint64(len(block))
	for next := first; next+directLeast <= end; {
		batch := c.readBatch(ctx, stream, next, end)
		if len(batch) == 0 {
			return false
		}
		last := batch[len(batch)-1]
		if leaders, err := c.message(ctx, stream, last.Sequence); err != nil || leaders != last {
			return false
		}
		for _, m := range batch {
			block[m.Sequence-first] = m
		}
		next = last.Sequence + 1
	}
	return true
}

// readBatch makes one direct get for the sequences in [first, end). It returns only messages that a relay has published. If the
// request fails, it returns nil.
func (c *Client) readBatch(ctx context.Context, stream string, first, end uint64) (batch []window.Message) {
	ctx, cancel := c.patient(ctx, true)
	defer cancel()
	replies, err := c.sendRequest(ctx, &nats.Msg{Subject: c.api + directGet + stream,
		Data: fmt.Appendf(nil, `{"seq":%d,"batch":%d,"max_bytes":%d}`, first, end-first, directBytes)})
	if err != nil {
		return nil
	}
	defer func() { _ = replies.Unsubscribe() }()
	for {
		reply, err := replies.NextMsgWithContext(ctx)
		if err != nil {
			return nil
		}
		m, ok := c.parseDirect(stream, reply)
		switch {
		case !ok || m.Sequence < first || m.Sequence >= end:
			return batch
		case m.Timeline != 0:
			batch = append(batch, m)
		}
	}
}

// parseDirect parses one reply to a direct get. ok is false at the end of the batch, and for a reply from a mirror or from a
// server that doesn't support batches.
func (c *Client) parseDirect(stream string, reply *nats.Msg) (m window.Message, ok bool) {
	// added returns the value of a header that the server adds to each reply. If the publisher has set the same header, the
	// value is ambiguous, and added returns an empty string.
	added := func(name string) string {
		if values := reply.Header.Values(name); len(values) == 1 {
			return values[0]
		}
		return ""
	}
	sequence, badSequence := strconv.ParseUint(added(jetstream.SequenceHeader), 10, 64)
	storedAt, badTime := time.Parse(time.RFC3339Nano, added(jetstream.TimeStampHeaer))
	subject := added(jetstream.SubjectHeader)
	if badSequence != nil || badTime != nil || subject == "" || added(jetstream.StreamHeader) != stream || added("Nats-Num-Pending") == "" {
		return m, false
	}
	return c.describeRaw(&streamview.Message{Sequence: sequence, Stored: storedAt, Subject: subject, Header: reply.Header, Payload: reply.Data}), true
}
