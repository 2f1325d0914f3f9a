package streamview

// A consumer's position and its stream's messages are in different files. After a power cut or a restore, the position can be
// beyond the stream's end. The stream then gives these sequences to new messages, and the consumer takes them for delivered.
//
// Source: reconcileStateWithStream in nats-server's server/consumer.go, with which newer versions correct a consumer that has
// only one replica.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/base/wait"
)

const (
	// relistPause is the time between two requests for the consumers of a cluster.
	relistPause = time.Second
	// leaderPause is the pause between two readings of a stream whose new leader may report too few messages.
	leaderPause = 250 * time.Millisecond
	// maxClockSkew is by how much the clocks of a cluster's servers may differ.
	maxClockSkew = time.Second
)

// ConsumerAhead describes a consumer whose position is beyond the end of its stream.
type ConsumerAhead struct {
	Consumer Consumer
	// Stream was read after the consumer.
	Stream jetstream.StreamInfo
}

// Skipped returns the sequences whose new messages the consumer will not get.
func (ahead ConsumerAhead) Skipped() (first, last uint64) {
	return ahead.Stream.State.LastSeq + 1, ahead.Consumer.info.Delivered.Stream
}

// RestartAt returns the sequence from which a new consumer gets all that this one skips or hasn't acknowledged.
func (ahead ConsumerAhead) RestartAt() uint64 {
	first, _ := ahead.Skipped()
	if ahead.Consumer.Unacknowledged > 0 {
		return min(first, ahead.Consumer.AckFloor+1)
	}
	return first
}

// SeenAt returns when the consumer was read, by the clock of NATS.
func (ahead ConsumerAhead) SeenAt() time.Time { return ahead.Consumer.info.TimeStamp }

// ErrListUnanswered says that NATS has answered no request for a stream's consumers. The answer may be too large for a link on its way.
var ErrListUnanswered = errors.New("no list of the consumers has arrived")

// errConsumerSilent is for a consumer that elects a leader, or whose server has died a moment ago. NATS doesn't say which.
var errConsumerSilent = errors.New("doesn't answer")

// FindConsumersAhead compares the durable consumers with the stream's end. Pass the result to ConfirmConsumersAhead before relying on it.
//
// On a cluster it waits for elections until ctx ends, so ctx needs a deadline. An error says that some consumers weren't compared.
// The findings about the others are returned with it.
func (s *Stream) FindConsumersAhead(ctx context.Context) ([]ConsumerAhead, error) {
	info, err := s.Info(ctx)
	switch {
	case IsLeaderless(err), err == nil && IsClustered(&info):
		return s.compareAfterElections(ctx)
	case err != nil, info.State.Consumers == 0:
		return nil, err
	}
	result := s.compareConsumers(ctx)
	return result.found, result.err
}

// comparison is the result of one reading of the consumers. It can have both findings and an error.
type comparison struct {
	found []ConsumerAhead
	err   error
}

// compareConsumers reads the consumers first and the stream second, so that a message which is stored and delivered in between
// can't cause a finding.
//
// A consumer that has delivered nothing is left out, since it may have been told to start at a later sequence. So is one whose
// servers are known to be down.
func (s *Stream) compareConsumers(ctx context.Context) (result comparison) {
	consumers, _, err := s.Consumers(ctx)
	if IsUnanswered(err) {
		return comparison{err: ErrListUnanswered}
	}
	result.err = err
	if i := slices.IndexFunc(consumers, func(c Consumer) bool { return !c.HasSettings() }); i >= 0 {
		result.err = fmt.Errorf("consumer %s %w", consumers[i].Name, errConsumerSilent)
	}
	consumers = slices.DeleteFunc(consumers, func(c Consumer) bool { return c.Missing || c.info.Delivered.Consumer == 0 })
	if len(consumers) == 0 {
		return result
	}
	info, err := s.Info(ctx)
	if err != nil {
		return comparison{err: err}
	}
	for _, c := range consumers {
		if c.isBeyond(info, s.conn.ConnectedServerVersion()) {
			result.found = append(result.found, ConsumerAhead{Consumer: c, Stream: info})
		}
	}
	return result
}

// compareAfterElections repeats compareConsumers until all consumers have answered, or ctx ends. It keeps the first finding about each.
//
// The attempts overlap. NATS drops a request that finds no leader, and holds a list back for 4 s if one consumer is silent.
// Source: jsClusteredConsumerListRequest in nats-server's server/jetstream_cluster.go.
func (s *Stream) compareAfterElections(ctx context.Context) (found []ConsumerAhead, err error) {
	var attempts sync.WaitGroup
	defer attempts.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan comparison)
	attempt := func() {
		select {
		case results <- s.compareConsumers(ctx):
		case <-ctx.Done():
		}
	}
	attempts.Go(attempt)
	err = ErrListUnanswered
	for again := time.Tick(relistPause); ; {
		select {
		case <-ctx.Done():
			return found, err
		case <-again:
			attempts.Go(attempt)
		case result := <-results:
			if errors.Is(result.err, ErrListUnanswered) {
				continue
			}
			found = appendNewConsumers(found, result.found)
			err = result.err
			if !IsLeaderless(err) && !IsUnanswered(err) && !errors.Is(err, errConsumerSilent) {
				return found, err
			}
		}
	}
}

func appendNewConsumers(found, more []ConsumerAhead) []ConsumerAhead {
	for _, next := range more {
		if !slices.ContainsFunc(found, func(known ConsumerAhead) bool { return known.Consumer.Name == next.Consumer.Name }) {
			found = append(found, next)
		}
	}
	return found
}

// isBeyond reports whether the consumer's position is beyond the stream's end.
//
// If an ack outlives its delivery in a change of leader, nats-server 2.10 reports a position that is too high by one. Such a position
// is neither acknowledged nor waiting for its ack. Source: UpdateAcks in server/filestore.go of nats-server 2.10.27.
func (c Consumer) isBeyond(stream jetstream.StreamInfo, serverVersion string) bool {
	position := c.info.Delivered.Stream
	if strings.HasPrefix(serverVersion, "2.10.") && stream.Config.Replicas > 1 && c.Unacknowledged == 0 && c.AckFloor < position {
		position--
	}
	return position > stream.State.LastSeq
}

// ConfirmConsumersAhead gives the new leader of a replicated stream time to report all messages, until ctx ends. It returns the
// consumers that are still ahead.
func (s *Stream) ConfirmConsumersAhead(ctx context.Context, found []ConsumerAhead) []ConsumerAhead {
	if len(found) == 0 || found[0].Stream.Config.Replicas <= 1 {
		return found
	}
	for {
		if info, err := s.Info(ctx); err == nil {
			found = slices.DeleteFunc(found, func(ahead ConsumerAhead) bool { return s.hasCaughtUp(ctx, info, ahead) })
		}
		if len(found) == 0 || wait.For(ctx, leaderPause) != nil {
			return found
		}
	}
}

// hasCaughtUp reports whether the stream now reaches the consumer's position. It is false if the message there is known to be a
// new one, which another publisher has sent meanwhile.
func (s *Stream) hasCaughtUp(ctx context.Context, info jetstream.StreamInfo, ahead ConsumerAhead) bool {
	_, position := ahead.Skipped()
	if info.State.LastSeq < position {
		return false
	}
	m, _ := s.getMessage(ctx, query{Sequence: position}) // the user needn't have this permission
	if m == nil {
		return ctx.Err() == nil // a read that was cut short leaves the finding as it is
	}
	return m.Stored.Before(ahead.SeenAt().Add(maxClockSkew))
}

// CreatedAt is by the clock of NATS. It is zero if only the consumer's name is known.
func (c Consumer) CreatedAt() time.Time {
	if !c.HasSettings() {
		return time.Time{}
	}
	return c.info.Created
}
