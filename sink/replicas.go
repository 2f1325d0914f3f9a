package sink

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/fault"
	"outbox-relay/sink/streamview"
)

const (
	// preferredReplicas is the number of replicas that the relay asks for if StreamConfig.Replicas is 0.
	preferredReplicas = 3
	// placementWait is how long a cluster gets to find servers for the preferred replicas. A cluster whose third
	// server is about to join for the first time gives the same answer as a cluster of two.
	placementWait = 10 * time.Second
	// placementPause is the delay between two requests during placementWait.
	placementPause = 500 * time.Millisecond
)

// lastingPlacementReasons are the parts of a refusal with codeNoPeers that waiting doesn't change. The first part is
// always present, and stands alone if the cluster has too few servers. All reasons share one code, so only the text tells them apart.
//
// "peer offline" is transient. So is "miscellaneous issue" if it stands for a server that has been down since the
// cluster's leader started. It can also stand for max_ha_assets, which a client can't see.
//
// Source: selectPeerError and selectPeerGroup in nats-server's server/jetstream_cluster.go.
var lastingPlacementReasons = []string{"no suitable peers for placement", "insufficient storage", "exclude tag set", "server tag not unique"}

// withReplicas returns a copy of the configuration with that number of replicas.
func (c StreamConfig) withReplicas(replicas int) StreamConfig {
	c.Replicas = replicas
	return c
}

// ExpectedReplicas returns the number of replicas that a new stream would get, as far as the account's limits tell.
func (c StreamConfig) ExpectedReplicas(account jetstream.AccountInfo) int {
	switch {
	case c.Replicas > 0:
		return c.Replicas
	case exceeds(account, c.withReplicas(preferredReplicas)) != nil:
		return 1
	}
	return preferredReplicas
}

// createWithDefaultReplicas creates the stream with three replicas, or with one if NATS definitely refuses three.
// After any other error it creates nothing, so the next attempt asks for three again.
func (c *Client) createWithDefaultReplicas(ctx context.Context, owner StreamConfig) (*jetstream.StreamInfo, error) {
	info, errOfThree := c.createAwaitingServers(ctx, owner.withReplicas(preferredReplicas))
	refusal := findRefusal(errOfThree)
	if !rulesOutReplicas(refusal) {
		return info, errOfThree
	}
	info, err := c.createExactly(ctx, owner.withReplicas(1))
	if err != nil {
		return nil, chooseRefusal(errOfThree, err)
	}
	if streamview.IsClustered(info) {
		c.log.Warn("NATS refuses three replicas, so the stream has one: if its server is lost, so are its events", "stream", owner.Name, "error", refusal)
	}
	return info, nil
}

// createAwaitingServers repeats the request for up to placementWait while the cluster finds too few servers.
func (c *Client) createAwaitingServers(ctx context.Context, owner StreamConfig) (*jetstream.StreamInfo, error) {
	deadline := time.Now().Add(placementWait)
	info, err := c.createExactly(ctx, owner)
	if hasCode(err, codeNoPeers) {
		c.log.Info("waiting for three NATS servers that can keep the stream", "stream", owner.Name, "error", findRefusal(err))
	}
	for hasCode(err, codeNoPeers) && time.Now().Before(deadline) {
		if err := wait.For(ctx, placementPause); err != nil {
			return nil, err
		}
		info, err = c.createExactly(ctx, owner)
	}
	if hasCode(err, codeNoPeers) && !rulesOutReplicas(findRefusal(err)) {
		return nil, explainMissingServer(findRefusal(err), owner)
	}
	return info, err
}

// explainMissingServer returns the transient error for a cluster that may have room for three replicas later.
func explainMissingServer(refusal *jetstream.APIError, owner StreamConfig) error {
	return &fault.Error{What: fmt.Sprintf("create stream %s with three replicas: %s (JetStream error %d)", owner.Name, refusal.Description, refusal.ErrorCode),
		Remedy: "start the NATS server that is down, or raise max_ha_assets if all are running; or set OUTBOX_STREAM_REPLICAS=1 to do without replicas",
		Cause:  refusal}
}

// tryCreateWithDefaultReplicas predicts the error of createWithDefaultReplicas.
func (c *Client) tryCreateWithDefaultReplicas(ctx context.Context, owner StreamConfig) error {
	errOfThree := c.tryCreateExactly(ctx, owner.withReplicas(preferredReplicas))
	if !rulesOutReplicas(findRefusal(errOfThree)) {
		return errOfThree
	}
	return chooseRefusal(errOfThree, c.tryCreateExactly(ctx, owner.withReplicas(1)))
}

// rulesOutReplicas reports whether a refusal of several replicas is definite, and may not apply to one replica. It is false for nil.
// An account can have different limits for each number of replicas, so any of its limits counts.
//
// Source: jsClusteredStreamRequest in nats-server's server/jetstream_cluster.go, and checkStreamCfg in server/stream.go.
func rulesOutReplicas(refusal *jetstream.APIError) bool {
	if refusal == nil {
		return false
	}
	switch refusal.ErrorCode {
	case codeReplicasNotSupported, codeNoTier, codeStorageExceeded, codeLimits, codeMaxStreams, codeMaxBytesRequired, codeMaxStreamBytes:
		return true
	case codeNoPeers:
		isTransient := func(reason string) bool { return !slices.Contains(lastingPlacementReasons, reason) }
		return !slices.ContainsFunc(strings.Split(refusal.Description, ", "), isTransient)
	}
	return false
}

// chooseRefusal returns the error to report after the attempts with three replicas and with one. That is the latter's,
// unless the account allows only three: then the user must correct the limit that refused those.
func chooseRefusal(errOfThree, errOfOne error) error {
	if hasCode(errOfOne, codeNoTier) && !hasCode(errOfThree, codeReplicasNotSupported) {
		return errOfThree
	}
	return errOfOne
}

// findRefusal returns the answer of JetStream that err wraps, or nil.
func findRefusal(err error) *jetstream.APIError {
	refusal, _ := errors.AsType[*jetstream.APIError](err)
	return refusal
}

// hasCode reports whether err wraps an answer of JetStream with that code.
func hasCode(err error, code jetstream.ErrorCode) bool {
	refusal := findRefusal(err)
	return refusal != nil && refusal.ErrorCode == code
}
