package sink

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/textproto"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/postgres"
	"outbox-relay/sink/message"
	"outbox-relay/sink/route"
	"outbox-relay/sink/streamview"
	"outbox-relay/sink/window"
)

const (
	// tailReaders is the most messages that Client.tail requests concurrently.
	tailReaders = 32
	// tailBytes limits the total size of outstanding replies, since a server disconnects a client that reads too slowly.
	tailBytes = 4 << 20
	// tailBlock is how many messages Client.tail reads at a time. Reading in blocks saves memory: after each block, consecutive
	// messages from other publishers are merged into one entry.
	tailBlock = 8 << 10
)

// tail reads the stream's messages from the sequence after+1 to s.Last, so that the caller can find out which events are
// already stored. If the stream now ends before s.Last, the error is window.ErrForgotten.
//
// If the stream's leader no longer has a message, tail uses the cached result of the previous call, even from an earlier
// session. Failing that, it returns a placeholder with the flag Gone. Only the leader can confirm that a message is gone, since
// replicas can lag.
//
// If the range begins with many removed messages, tail returns only limit+1 placeholders for them. That is enough for the
// caller to see that its limit is exceeded.
func (c *Client) tail(ctx context.Context, s Stream, after uint64, limit int) ([]window.Message, error) {
	if first := min(s.First, s.Last+1); first > after+1+uint64(limit+1) {
		after = first - 1 - uint64(limit+1)
	}
	var tail []window.Message
	direct := s.allowsDirect
	// gone is true if any of the messages is missing from the stream.
	gone := false
	for ; after < s.Last; after = min(after+tailBlock, s.Last) {
		block := make([]window.Message, min(tailBlock, s.Last-after))
		direct = direct && c.prefetch(ctx, s.Name, after+1, block)
		if err := c.completeBlock(ctx, s, after, block); err != nil {
			return nil, err
		}
		for _, m := range block {
			tail = window.Append(tail, c.seen.recall(s.Created, m))
			gone = gone || m.Gone
		}
	}
	if gone {
		if err := c.explainGone(ctx, s, tail); err != nil {
			return nil, err
		}
	}
	c.seen.remember(s.Created, tail)
	return tail, nil
}

// explainGone finds out why some of the given messages are missing from the stream. If the stream's last sequence has gone
// backwards, the result is an error. If retention can't explain a missing message, that message is flagged as Deleted.
//
// The stream's state is read again here, since more messages may have expired in the meantime.
func (c *Client) explainGone(ctx context.Context, was Stream, tail []window.Message) error {
	info, err := c.info(ctx, was.Name)
	if err != nil {
		return err
	}
	if info.State.LastSeq < was.Last {
		return fmt.Errorf("%w: stream %s ends at sequence %d, but had acknowledged %d", window.ErrForgotten, was.Name, info.State.LastSeq, was.Last)
	}
	if streamview.RemovesOldestOnly(info.Config) {
		for i, m := range tail {
			tail[i].Deleted = m.Deleted || m.Gone && m.Sequence > info.State.FirstSeq
		}
	}
	return nil
}

// completeBlock fills the empty elements of block from the stream's leader. block[0] is the message at the sequence after+1.
func (c *Client) completeBlock(ctx context.Context, s Stream, after uint64, block []window.Message) error {
	err := c.View().Named(s.Name).Prefetch(ctx, max(after+1, s.First), after+uint64(len(block)), func(m *streamview.Message) error {
		block[m.Sequence-after-1] = c.describeRaw(m)
		return nil
	})
	if err != nil {
		return c.classifyReadError(ctx, err)
	}
	room := semaphore.NewWeighted(tailBytes)
	g, ctx := errgroup.WithContext(ctx)
	for i := range block {
		sequence := after + 1 + uint64(i)
		if block[i].Sequence != 0 {
			continue
		}
		if sequence < s.First {
			block[i] = window.Message{Sequence: sequence, Gone: true}
			continue
		}
		size := min(max(c.seen.size.Load(), tailBytes/tailReaders), tailBytes)
		// Acquire fails if another read has failed, or if the caller's context has ended.
		if err := room.Acquire(ctx, size); err != nil {
			return cmp.Or(g.Wait(), err)
		}
		g.Go(func() (err error) {
			defer room.Release(size)
			block[i], err = c.message(ctx, s.Name, sequence)
			if errors.Is(err, errGone) {
				block[i] = window.Message{Sequence: sequence, Gone: true}
				err = nil
			}
			return err
		})
	}
	return g.Wait()
}

// seen caches the messages that Client.tail last read from the end of the stream. Safe for concurrent use.
type seen struct {
	// size is the estimated size in bytes of a reply with one message, based on recent replies. It is 0 before the first reply.
	size atomic.Int64
	// mu guards the fields below.
	mu sync.Mutex
	// stream is the creation time of the stream that the cached messages come from. It tells a recreated stream from the old one.
	stream time.Time
	tail   []window.Message
}

func (s *seen) noteSize(bytes int) { s.size.Store(max(int64(bytes), s.size.Load()*7/8)) }

// recall returns the cached message at m's sequence if that message has since been removed from the stream. Otherwise it returns m.
func (s *seen) recall(stream time.Time, m window.Message) window.Message {
	s.mu.Lock()
	defer s.mu.Unlock()
	was := window.At(s.tail, m.Sequence)
	if !m.Gone || !s.stream.Equal(stream) || was == nil {
		return m
	}
	// A cache entry can cover several consecutive messages from other publishers. Return a copy that covers only the requested sequence.
	known := *was
	known.Sequence = m.Sequence
	known.Before = 0
	return known
}

// remember caches the messages, so that recall can return them after they have been removed from the stream.
func (s *seen) remember(stream time.Time, tail []window.Message) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stream = stream
	s.tail = slices.Clone(tail)
}

// Gone reports whether err says that the stream contains no message at the requested sequence.
func Gone(err error) bool { return errors.Is(err, errGone) }

// MessageID reads the id of the message at a sequence. The id is empty if the message has none. If the
// stream no longer contains the message, Gone(err) is true.
func (c *Client) MessageID(ctx context.Context, stream string, sequence uint64) (string, error) {
	m, err := c.message(ctx, stream, sequence)
	return m.ID, err
}

// message reads the message at a sequence. It returns errGone if the stream's leader no longer has that message. Behind a leaf node,
// a message can come from a replica.
func (c *Client) message(ctx context.Context, stream string, sequence uint64) (window.Message, error) {
	view := c.View().Named(stream)
	raw, err := view.ReadRaw(ctx, sequence)
	if err != nil {
		return window.Message{}, c.classifyReadError(ctx, fmt.Errorf("read message %d of stream %s: %w", sequence, stream, err))
	}
	if raw != nil {
		c.seen.noteSize(len(raw.Payload))
		return c.describeRaw(raw), nil
	}
	m, err := c.askLeaderForMessage(ctx, stream, sequence)
	return m, view.ExplainSilence(err)
}

// describeRaw copies each value, since a substring would keep the whole header block in memory.
func (c *Client) describeRaw(m *streamview.Message) window.Message {
	copyHeader := func(name string) string { return strings.Clone(m.Header.Get(name)) }
	return c.describeMessage(m.Sequence, strings.Clone(m.Subject), m.Stored, copyHeader, m.Payload)
}

func (c *Client) askLeaderForMessage(ctx context.Context, stream string, sequence uint64) (m window.Message, err error) {
	asking, cancel := c.patient(ctx, true)
	defer cancel()
	reply, err := c.nc.RequestWithContext(asking, c.api+"STREAM.MSG.GET."+stream, fmt.Appendf(nil, `{"seq":%d}`, sequence))
	if err != nil {
		return m, fmt.Errorf("read message %d of stream %s: %w", sequence, stream, err)
	}
	c.seen.noteSize(len(reply.Data))
	var answer struct {
		Error   *jetstream.APIError `json:"error"`
		Message struct {
			Subject string    `json:"subject"`
			Headers string    `json:"hdrs"` // encoded in base64
			Data    []byte    `json:"data"`
			Time    time.Time `json:"time"`
		} `json:"message"`
	}
	if err := json.Unmarshal(reply.Data, &answer); err != nil {
		return m, fmt.Errorf("read message %d of stream %s: %w", sequence, stream, err)
	}
	switch {
	case answer.Error != nil && answer.Error.ErrorCode == jetstream.JSErrCodeMessageNotFound:
		return m, errGone
	case answer.Error != nil:
		return m, c.classifyReadError(ctx, fmt.Errorf("read message %d of stream %s: %w", sequence, stream, answer.Error))
	}
	block, err := base64.StdEncoding.DecodeString(answer.Message.Headers)
	if err != nil {
		return m, fmt.Errorf("read message %d of stream %s: %w", sequence, stream, err)
	}
	return c.describeMessage(sequence, answer.Message.Subject, answer.Message.Time, parseHeaders(block).Get, answer.Message.Data), nil
}

// describeMessage extracts the properties that are needed to match a stored message with an event. The header function looks up
// one of the message's headers.
//
// If the message has neither the header Outbox-Position nor one of the relay's subjects, it is attributed to another publisher.
// The subject alone would prove nothing, since OUTBOX_SUBJECT may have changed.
func (c *Client) describeMessage(sequence uint64, subject string, storedAt time.Time, header func(name string) string, payload []byte) window.Message {
	m := window.Message{Sequence: sequence, ID: cmp.Or(header(message.OutboxIDHeader), header(message.NATSIDHeader)), Payload: window.DigestOf(payload)}
	position := header("Outbox-Position")
	if ours := c.config.Stream; position == "" && ours.Subjects != "" && !route.MatchesAny(ours.patterns(), subject) {
		m.Other = subject
	}
	m.Timeline, m.Commit = parsePosition(position)
	m.StoredAt = storedAt
	m.Version = rowversion.ParseDigest(header(message.VersionHeader))
	m.Origin = header(message.OriginHeader)
	// A message without Outbox-Origin-Id can be from an older release of the relay. Such messages are matched with events
	// without comparing the creation time.
	if m.Origin != "" {
		m.Created = header("ce-time")
	}
	if m.Other == "" && (position == "" || m.Origin != "" && m.Origin != c.config.Stream.Origin()) {
		m.Stranger = subject
	}
	return m
}

// parsePosition returns the timeline and the commit LSN in the header Outbox-Position, or zeros if that is missing or malformed.
func parsePosition(position string) (timeline int32, commit pglogrepl.LSN) {
	first, rest, _ := strings.Cut(position, "/")
	number, err := strconv.ParseInt(first, 10, 32)
	commit, bad := postgres.ParseLSN(rest[:max(strings.LastIndexByte(rest, '/'), 0)])
	if err != nil || bad != nil {
		return 0, 0
	}
	return int32(number), commit
}

// parseHeaders reads a block of headers, as the publisher sent it.
func parseHeaders(block []byte) textproto.MIMEHeader {
	_, lines, _ := bytes.Cut(block, []byte("\r\n")) // skip the line "NATS/1.0"
	headers, _ := textproto.NewReader(bufio.NewReader(bytes.NewReader(lines))).ReadMIMEHeader()
	return headers
}
