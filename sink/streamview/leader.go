package streamview

import (
	"context"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"
)

// ErrNoLeader says that the answering server knows no leader of a stream.
var ErrNoLeader = errors.New("has no leader: its servers elect one, or too few of them are running")

// codeClusterUnavailable is the answer of a server that knows no leader of the cluster, or of the stream.
// Source: server/errors.json in nats-server.
const codeClusterUnavailable = 10008

// CheckLeader returns ErrNoLeader if a stream's state doesn't come from its leader. Without a leader, any replica answers.
func CheckLeader(info *jetstream.StreamInfo) error {
	if info.Config.Replicas > 1 && (info.Cluster == nil || info.Cluster.Leader == "") {
		return fmt.Errorf("stream %s %w", info.Config.Name, ErrNoLeader)
	}
	return nil
}

// IsLeaderless reports whether a server has answered that it knows no leader for the request.
func IsLeaderless(err error) bool {
	refusal, isRefused := errors.AsType[*jetstream.APIError](err)
	return errors.Is(err, ErrNoLeader) || isRefused && refusal.ErrorCode == codeClusterUnavailable
}

// IsClustered reports whether a stream is in a cluster, even if it has only one replica. A standalone leaf node reports a cluster that is
// named after itself, which is no real cluster.
func IsClustered(info *jetstream.StreamInfo) bool {
	cluster := info.Cluster
	return cluster != nil && cluster.Name != "" && (cluster.Name != cluster.Leader || len(cluster.Replicas) > 0)
}

// IsUnanswered reports whether a request has ended without any answer: its time was over, or its connection broke.
func IsUnanswered(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)
}
