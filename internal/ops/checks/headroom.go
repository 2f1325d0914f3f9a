package checks

import (
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/internal/problem"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
	"outbox-relay/sink/streamview"
)

// headroomChecks warn of a stream that still takes events, and is close to refusing them.
var headroomChecks = []*Check{
	{Kind: problem.StreamFilling, Scope: EachSurvey, needs: []string{"nats.stream"}, causes: []string{"stream_refuses"}, unread: streamUnread,
		judge: judgeFilling},
	{Kind: problem.ReplicaOffline, Scope: EachSurvey, needs: []string{"nats.stream"}, unread: streamUnread, judge: judgeReplicas},
}

const (
	// fillingPercent is the share of a limit from which a stream is reported.
	fillingPercent = 80
	// offlineAfter outlasts the restart of a server.
	offlineAfter = 30 * time.Second
)

func judgeFilling(ctx context.Context, f *facts.Set) (Result, error) {
	streams, err := f.States(ctx)
	var found []*fault.Error
	for _, stream := range streams {
		account, _ := f.Account(ctx) // the relay's user needn't have this permission
		if filling := describeFilling(stream, account); filling != nil {
			found = append(found, filling)
		}
	}
	return report(found...), err
}

// describeFilling returns nil if the stream is far from each limit at which it would refuse messages.
func describeFilling(stream jetstream.StreamInfo, account jetstream.AccountInfo) *fault.Error {
	c := stream.Config
	limits := streamview.LimitsOf(c)
	if used := max(percentOf(stream.State.Bytes, c.MaxBytes), percentOf(stream.State.Msgs, c.MaxMsgs)); limits.RefusesWhenFull && used >= fillingPercent {
		f := limits.AdviseFull()
		f.What = fmt.Sprintf("stream %s is %d%% full (%s): at its limit, it refuses events", c.Name, used, describeLimits(c))
		return f
	}
	tier, _ := sink.Tier(account, c.Replicas)
	used := percentOf(tier.Store, tier.Limits.MaxStore)
	if c.Storage == jetstream.MemoryStorage {
		used = percentOf(tier.Memory, tier.Limits.MaxMemory)
	}
	if used < fillingPercent {
		return nil
	}
	return &fault.Error{What: fmt.Sprintf("the account of stream %s is %d%% full: at its limit, it refuses events", c.Name, used),
		Remedy: route.AdviseFullAccount + "; " + limits.AdviseFreeing()}
}

// percentOf is 0 without a limit.
func percentOf(used uint64, limit int64) uint64 {
	if limit <= 0 {
		return 0
	}
	return used * 100 / uint64(limit)
}

func judgeReplicas(ctx context.Context, f *facts.Set) (Result, error) {
	streams, err := f.States(ctx)
	var found []*fault.Error
	for _, stream := range streams {
		if stream.Cluster == nil {
			continue
		}
		for _, replica := range stream.Cluster.Replicas {
			if absence := describeAbsence(stream, replica); absence != "" {
				found = append(found, &fault.Error{
					What: fmt.Sprintf("one of the %d replicas of stream %s, on server %s, %s", stream.Config.Replicas, stream.Config.Name, replica.Name, absence)})
			}
		}
	}
	return report(found...), err
}

// describeAbsence is empty unless the replica stays away. After a crash, NATS takes minutes to set Offline. Active is how long
// the leader hasn't heard from the replica, or 0 if it never has.
//
// Source: clusterInfo in server/jetstream_cluster.go.
func describeAbsence(stream jetstream.StreamInfo, replica *jetstream.PeerInfo) string {
	silence := replica.Active
	if silence == 0 && !replica.Current {
		switch since := stream.Cluster.LeaderSince; {
		case since != nil:
			silence = stream.TimeStamp.Sub(*since)
		case replica.Offline:
			return "is offline"
		}
	}
	if silence < offlineAfter {
		return ""
	}
	return "has been offline for " + figure.Span(silence)
}
