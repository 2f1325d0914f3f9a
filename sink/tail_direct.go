package sink

// Asking the leader for each message of a long tail takes seconds. Since 2.11, a direct get returns many messages
// at once. Any replica can answer it, and may lag, so it only saves requests: the leader confirms the last message
// of each batch, and is asked for every message that the batches lack.
// Source: getDirectRequest in nats-server's server/stream.go.

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/sink/window"
)

const (
	directGet   = "DIRECT.GET." // an optional permission
	directLeast = 256           // fewer messages are read from the leader
	directBytes = 1 << 20       // of one batch
)

// prefetch fills in those of a block's messages that direct gets deliver. The block begins at the sequence first.
// It returns false if they have failed, which can take a timeout.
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

// readBatch returns the relay's messages of one direct get, from the sequence first on and below end. After any
// failure it returns none.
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

// parseDirect returns a message of a batch. ok is false for the end of the batch, and for the answer of a
// mirror or of a server that knows no batches.
func (c *Client) parseDirect(stream string, reply *nats.Msg) (m window.Message, ok bool) {
	added := func(name string) string { // by the server; empty if the publisher has set it, too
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
	copyHeader := func(name string) string { return strings.Clone(reply.Header.Get(name)) } // a value would keep all headers alive
	return c.describeMessage(sequence, strings.Clone(subject), storedAt, copyHeader, reply.Data), true
}
