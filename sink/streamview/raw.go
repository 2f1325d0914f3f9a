package streamview

// This file has the two ways to read one message without base64. leaf.go chooses between them.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/base/wait"
)

// getDirectly returns nil if the answering server lacks the message.
//
// Source: getDirectRequest in nats-server's server/stream.go.
func (s *Stream) getDirectly(ctx context.Context, q query) (*Message, error) {
	body, err := json.Marshal(q)
	if err != nil {
		return nil, err
	}
	reply, err := s.ask(ctx, &nats.Msg{Subject: s.api + "DIRECT.GET." + s.Name, Data: body})
	if err != nil {
		return nil, err
	}
	header := reply.Header
	if header.Get(jetstream.SequenceHeader) == "" && header.Get("Status") == "404" {
		return nil, nil
	}
	stream := takeLastValue(header, jetstream.StreamHeader)
	subject := takeLastValue(header, jetstream.SubjectHeader)
	sequence, badSequence := strconv.ParseUint(takeLastValue(header, jetstream.SequenceHeader), 10, 64)
	stored, badTime := time.Parse(time.RFC3339Nano, takeLastValue(header, jetstream.TimeStampHeaer))
	if err := errors.Join(badSequence, badTime); err != nil {
		return nil, fmt.Errorf("read the answer to a direct get: %w", err)
	}
	if stream != s.Name { // A mirror can lack messages, or keep deleted ones.
		return nil, fmt.Errorf("mirror %s has answered a direct get", stream)
	}
	return s.newMessage(Message{Sequence: sequence, Stored: stored, Subject: subject, Header: header, Payload: reply.Data}), nil
}

// takeLastValue removes the value that the server has added to a header. The publisher may have set the same header.
func takeLastValue(header nats.Header, name string) string {
	values := header[name]
	if len(values) == 0 {
		return ""
	}
	header[name] = values[:len(values)-1]
	if len(values) == 1 {
		delete(header, name)
	}
	return values[len(values)-1]
}

// getByConsumer creates the temporary consumer for one message. It returns nil if that gets none.
func (s *Stream) getByConsumer(ctx context.Context, q query) (*Message, error) {
	config := jetstream.ConsumerConfig{DeliverPolicy: jetstream.DeliverByStartSequencePolicy, OptStartSeq: q.Sequence, FilterSubject: q.NextOf}
	if q.LastOf != "" {
		config = jetstream.ConsumerConfig{DeliverPolicy: jetstream.DeliverLastPolicy, FilterSubject: q.LastOf}
	}
	remove, err := s.awaitConsumer(ctx, config)
	if err != nil {
		return nil, err
	}
	defer remove()
	delivery, err := s.ask(ctx, &nats.Msg{Subject: s.pullSubject(), Data: []byte(`{"batch":1,"no_wait":true}`)})
	if err != nil || delivery.Reply == "" && delivery.Header.Get("Status") == "404" {
		return nil, err
	}
	metadata, err := delivery.Metadata()
	if err != nil {
		return nil, err
	}
	if isExact := q.NextOf == "" && q.LastOf == ""; isExact && metadata.Sequence.Stream != q.Sequence {
		return nil, nil
	}
	return s.describeDelivery(delivery, metadata), nil
}

// consumerPatience is how long awaitConsumer waits for another process, which may need the consumer for just one message.
const consumerPatience = time.Second

// awaitConsumer is createConsumer for a reader that depends on the consumer. It waits for the other readers.
func (s *Stream) awaitConsumer(ctx context.Context, config jetstream.ConsumerConfig) (remove func(), _ error) {
	turn := s.known().consumerTurn
	select {
	case turn <- struct{}{}:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	var removeConsumer func()
	began := time.Now()
	err := wait.Until(ctx, consumerPatience/20, func() (_ bool, err error) {
		removeConsumer, err = s.createConsumer(ctx, config)
		if errors.Is(err, jetstream.ErrConsumerExists) && time.Since(began) < consumerPatience {
			return false, nil
		}
		return true, err
	})
	if err != nil {
		<-turn
		return nil, err
	}
	return func() {
		removeConsumer()
		<-turn
	}, nil
}
