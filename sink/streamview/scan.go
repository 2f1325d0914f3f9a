package streamview

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"
)

// ConsumerName is fixed, so that the permissions for this consumer give no access to others. A command that finds
// the name taken reads without a consumer.
const ConsumerName = "outbox-relay-reader"

const (
	minPulled    = 200     // a shorter range is not worth a consumer
	pullMessages = 4096    // per request to the consumer
	pullBytes    = 4 << 20 // per request, in addition to the largest message
	pullExpiry   = 2 * time.Second
	getsPerRetry = 10_000 // sequences that are read without a consumer before the next attempt to create one
)

// Scan visits the messages from first to last in order. It reads through a temporary consumer where it can. Only the
// stream's leader decides that a message is absent, so a lost delivery or a lagging replica leaves no gap. If asking the leader
// could cut a leaf node's link, two consecutive deliveries prove that the sequences between them are absent.
func (s *Stream) Scan(ctx context.Context, config jetstream.StreamConfig, first, last uint64, visit func(*Message) error) error {
	c := cursor{stream: s, next: max(first, 1), last: last, visit: visit}
	for c.next <= last {
		c.dependsOnConsumer = s.dependsOnConsumer()
		isWorthwhile := last-c.next >= minPulled || c.dependsOnConsumer
		if config.Retention == jetstream.LimitsPolicy && isWorthwhile && !errors.Is(s.noConsumer, ErrDenied) {
			if err := c.readByConsumer(ctx); err != nil {
				return err
			}
		}
		if err := c.readFromLeader(ctx, min(last, c.next+getsPerRetry)); err != nil {
			return err
		}
	}
	return nil
}

// Prefetch is Scan if ReadRaw would create a consumer for each of these messages. Otherwise it does nothing.
func (s *Stream) Prefetch(ctx context.Context, first, last uint64, visit func(*Message) error) error {
	if !s.dependsOnConsumer() {
		return nil
	}
	return s.Scan(ctx, s.known().info.Config, first, last, visit)
}

// WhySlow returns why Scan could not create its consumer, or nil.
func (s *Stream) WhySlow() error { return s.noConsumer }

// cursor is the state of one Scan. Every message before next has been visited.
type cursor struct {
	stream     *Stream
	next, last uint64
	visit      func(*Message) error
	// dependsOnConsumer is true if no other request for a message may be made while the consumer exists.
	dependsOnConsumer bool
	// deliveries counts those of the present consumer.
	deliveries uint64
}

// errLostDelivery ends the reading by a consumer.
var errLostDelivery = errors.New("a delivery was lost")

// readFromLeader advances past the sequence end, with one request per message.
func (c *cursor) readFromLeader(ctx context.Context, end uint64) error {
	for c.next <= end {
		first, err := c.stream.Next(ctx, c.next, AnySubject)
		if err != nil || first == nil || first.Sequence > end {
			c.next = end + 1
			return err
		}
		block := make([]*Message, min(uint64(c.stream.parallel), end-first.Sequence+1))
		block[0] = first
		var requests errgroup.Group
		for i := 1; i < len(block); i++ {
			requests.Go(func() (err error) {
				block[i], err = c.stream.getMessage(ctx, query{Sequence: first.Sequence + uint64(i)})
				return err
			})
		}
		err = requests.Wait()
		for _, m := range block {
			if m != nil && err == nil {
				err = c.visit(m)
			}
		}
		if err != nil {
			return err
		}
		c.next = first.Sequence + uint64(len(block))
	}
	return nil
}

// createConsumer creates the temporary consumer. config says only where it starts, and with which filter.
func (s *Stream) createConsumer(ctx context.Context, config jetstream.ConsumerConfig) (remove func(), _ error) {
	config.Name = ConsumerName
	config.Description = s.conn.NewInbox() // It is unique, so the server refuses to share the consumer of another command.
	config.AckPolicy = jetstream.AckNonePolicy
	config.InactiveThreshold = 15 * time.Second
	config.MemoryStorage = true
	config.Replicas = 1
	consumer := s.Name + "." + ConsumerName
	err := s.callJSON(ctx, "CONSUMER.CREATE."+consumer, map[string]any{"stream_name": s.Name, "action": "create", "config": config}, new(struct{}))
	if err != nil {
		return nil, err
	}
	return func() { _ = s.call(context.WithoutCancel(ctx), "CONSUMER.DELETE."+consumer, "", new(struct{})) }, nil // otherwise it expires
}

func (s *Stream) pullSubject() string {
	return s.api + "CONSUMER.MSG.NEXT." + s.Name + "." + ConsumerName
}

func (s *Stream) describeDelivery(delivery *nats.Msg, metadata *nats.MsgMetadata) *Message {
	return s.newMessage(Message{Sequence: metadata.Sequence.Stream, Stored: metadata.Timestamp.UTC(), Subject: delivery.Subject,
		Header: delivery.Header, Payload: delivery.Data})
}

// readByConsumer advances for as long as a consumer delivers. A consumer that fails is no error.
func (c *cursor) readByConsumer(ctx context.Context) error {
	s := c.stream
	create := s.createConsumer
	if c.dependsOnConsumer {
		create = s.awaitConsumer
	}
	remove, err := create(ctx, jetstream.ConsumerConfig{DeliverPolicy: jetstream.DeliverByStartSequencePolicy, OptStartSeq: c.next})
	s.noConsumer = err
	if err != nil {
		return context.Cause(ctx)
	}
	defer remove()
	c.deliveries = 0
	inbox := s.conn.NewInbox()
	deliveries := make(chan *nats.Msg, pullMessages+1)
	subscription, err := s.conn.ChanSubscribe(inbox, deliveries)
	if err != nil {
		return fmt.Errorf("subscribe to %s: %w", inbox, err)
	}
	defer func() { _ = subscription.Unsubscribe() }()
	for before := uint64(0); before < c.next && c.next <= c.last; {
		before = c.next
		count := min(pullMessages, c.last-c.next+1)
		request := fmt.Appendf(nil, `{"batch":%d,"max_bytes":%d,"expires":%d}`, count, pullBytes+s.conn.MaxPayload(), pullExpiry)
		if err := s.conn.PublishRequest(s.pullSubject(), inbox, request); err != nil {
			return fmt.Errorf("read stream %s: %w", s.Name, err)
		}
		switch err := c.receiveBatch(ctx, deliveries, count); {
		case errors.Is(err, errLostDelivery):
			return nil
		case err != nil:
			return err
		}
	}
	return nil
}

// receiveBatch visits the deliveries of one request.
func (c *cursor) receiveBatch(ctx context.Context, deliveries <-chan *nats.Msg, count uint64) error {
	timeout := time.After(5 * pullExpiry)
	for count > 0 && c.next <= c.last {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-timeout:
			return nil
		case delivery := <-deliveries:
			switch {
			case delivery.Reply != "":
				count--
				if err := c.visitDelivery(ctx, delivery); err != nil {
					return err
				}
			case delivery.Header.Get("Nats-Pending-Messages") != "0": // a status; with 0, it closes the previous, complete batch
				return nil
			}
		}
	}
	return nil
}

func (c *cursor) visitDelivery(ctx context.Context, delivery *nats.Msg) error {
	metadata, err := delivery.Metadata()
	if err != nil {
		return fmt.Errorf("read stream %s: %w", c.stream.Name, err)
	}
	sequence := metadata.Sequence.Stream
	c.deliveries++
	if c.dependsOnConsumer {
		if metadata.Sequence.Consumer != c.deliveries {
			return errLostDelivery
		}
		c.next = max(c.next, sequence)
	}
	if err := c.readFromLeader(ctx, min(sequence-1, c.last)); err != nil || sequence != c.next || sequence > c.last {
		return err
	}
	c.next++
	return c.visit(c.stream.describeDelivery(delivery, metadata))
}
