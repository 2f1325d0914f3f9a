package streamview

// A consumer's position and its stream's messages are in different files. After a power cut or a restore, the position can be
// beyond the stream's end. The stream then gives these sequences to new messages, and the consumer takes them for delivered.
//
// Source: reconcileStateWithStream in nats-server's server/consumer.go, with which newer versions correct a consumer that has
// only one replica.

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/base/wait"
)

const (
	// leaderWait is how long an election may take, and how long a new leader may report too few messages.
	leaderWait  = 10 * time.Second
	leaderPause = 250 * time.Millisecond
	// singleServerWait is how long a server without a cluster may take to list consumers, besides the time on the link.
	singleServerWait = 2 * time.Second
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

// FindConsumersAhead compares the durable consumers with the stream's end. It reads the consumers first, so that a message which is
// stored and delivered in between can't cause a finding. Pass the result to ConfirmConsumersAhead before relying on it.
//
// A consumer that has delivered nothing is left out, since it may have been told to start at a later sequence.
func (s *Stream) FindConsumersAhead(ctx context.Context) (found []ConsumerAhead, _ error) {
	consumers, err := s.listPromptly(ctx)
	consumers = slices.DeleteFunc(consumers, func(c Consumer) bool { return c.Missing || c.info.Delivered.Consumer == 0 })
	if err != nil || len(consumers) == 0 {
		return nil, err
	}
	info, err := s.Info(ctx)
	if err != nil {
		return nil, err
	}
	for _, c := range consumers {
		if c.isBeyond(info, s.conn.ConnectedServerVersion()) {
			found = append(found, ConsumerAhead{Consumer: c, Stream: info})
		}
	}
	return found, nil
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

// listPromptly lists the durable consumers. It gives up early, since events wait meanwhile, and a leaf node denies a request by silence.
func (s *Stream) listPromptly(ctx context.Context) ([]Consumer, error) {
	began := time.Now()
	info, err := s.Info(ctx)
	switch {
	case err != nil:
		return nil, err
	case info.Cluster != nil && info.Cluster.Name != "":
		return s.listAfterElections(ctx)
	case info.State.Consumers == 0:
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, singleServerWait+4*time.Since(began))
	defer cancel()
	consumers, _, err := s.Consumers(ctx)
	return consumers, err
}

// listAfterElections lists the durable consumers. After a restart of a cluster, the stream can have its leader before they do, so
// it asks again for up to leaderWait. It doesn't wait for a consumer whose servers are known to be down.
func (s *Stream) listAfterElections(ctx context.Context) (consumers []Consumer, err error) {
	for deadline := time.Now().Add(leaderWait); ; {
		consumers, _, err = s.Consumers(ctx)
		// A cluster that has just started doesn't answer until it has a leader.
		isElecting := IsLeaderless(err) || errors.Is(err, context.DeadlineExceeded) ||
			slices.ContainsFunc(consumers, func(c Consumer) bool { return !c.HasSettings() })
		if !isElecting || time.Now().After(deadline) || wait.For(ctx, leaderPause) != nil {
			return consumers, err
		}
	}
}

// ConfirmConsumersAhead gives the new leader of a replicated stream time to report all messages, and returns the consumers that
// are still ahead.
func (s *Stream) ConfirmConsumersAhead(ctx context.Context, found []ConsumerAhead) ([]ConsumerAhead, error) {
	if len(found) == 0 || found[0].Stream.Config.Replicas <= 1 {
		return found, nil
	}
	for deadline := time.Now().Add(leaderWait); ; {
		isLastLook := time.Now().After(deadline)
		if info, err := s.Info(ctx); err == nil {
			found = slices.DeleteFunc(found, func(ahead ConsumerAhead) bool { return s.hasCaughtUp(ctx, info, ahead) })
		}
		if len(found) == 0 || isLastLook {
			return found, context.Cause(ctx)
		}
		if err := wait.For(ctx, leaderPause); err != nil {
			return nil, err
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
	m, _ := s.getMessage(ctx, map[string]any{"seq": position}) // the user needn't have this permission
	return m == nil || m.Stored.Before(ahead.SeenAt().Add(maxClockSkew))
}

// CreatedAt is by the clock of NATS. It is zero if only the consumer's name is known.
func (c Consumer) CreatedAt() time.Time {
	if !c.HasSettings() {
		return time.Time{}
	}
	return c.info.Created
}
