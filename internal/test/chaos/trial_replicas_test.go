package chaos

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"outbox-relay/internal/test/testenv"
)

// awaitStreamLeader reports whether the stream gets a leader. It never does if every replica's blocks end before its Raft snapshot:
// each then waits for a leader to catch up from, and none stands for election.
//
// Source: nats-server 2.15.3, processCatchupSnapshot and monitorStream in server/jetstream_cluster.go.
func (tr *trial) awaitStreamLeader() (hasLeader bool) {
	mayLead := func(node *testenv.NATSProcess) bool {
		return strings.Count(node.Logs(), "catchup aborted, no leader") < 4
	}
	tr.site.jetStream("elect the stream's leader", func(ctx context.Context) error {
		stream, err := tr.site.nats.js.Stream(ctx, streamName)
		if err == nil {
			err = checkLeader(stream.CachedInfo().Cluster)
		}
		hasLeader = err == nil
		if !slices.ContainsFunc(tr.site.nats.nodes, mayLead) {
			return nil
		}
		return err
	})
	return hasLeader
}

// requireOutageReported judges a trial whose stream never comes back. The relay must wait, and status must report that.
func (tr *trial) requireOutageReported() {
	tr.commitEvents(1)
	testenv.EventuallyWithin(tr.T, trialPatience, "status to report the stream without a leader", func() bool {
		problems := tr.readProblems()
		tr.Logf("status reports %+v", problems)
		return slices.ContainsFunc(problems, func(p reportedProblem) bool { return p.Effect != "notice" && strings.Contains(p.What, "leader") })
	})
	if !tr.relay.Running() || tr.isAllPublished() {
		tr.Fatalf("the relay doesn't wait for the stream; its last line: %s", tr.readLastLine())
	}
	tr.count("NATS IS BROKEN: the stream never gets a leader; status reports that, and no event is judged", 1)
}

// listReplicaGaps returns, for each server, the events that its stream's blocks lack.
func (tr *trial) listReplicaGaps() (gaps []string) {
	for _, node := range tr.site.nats.nodes {
		image := tr.readImage(node)
		var missing []int
		for number := 1; number <= tr.committed; number++ {
			if !image.hasEvent(number, isStreamBlock) {
				missing = append(missing, number)
			}
		}
		gaps = append(gaps, fmt.Sprint(missing))
	}
	return gaps
}

// listDivergedEvents returns the events of the stream's leader that the consumer has passed, and at whose sequence another replica
// has a hole or a different event. A consumer reads from its own leader's replica, and that leader can change. Replicas compare
// only their last sequences, so such a difference stays.
//
// Source: nats-server 2.10.27 and 2.15.3, calculateSyncRequest and applyStreamEntries in server/jetstream_cluster.go.
func (tr *trial) listDivergedEvents(stored []storedEvent) (numbers []int) {
	if len(tr.site.nats.nodes) == 1 {
		return nil
	}
	delivered := tr.readConsumer().Delivered.Stream
	for _, node := range tr.site.nats.nodes {
		events, last := tr.parseBlocks(tr.readImage(node))
		for _, e := range stored {
			if e.sequence <= min(delivered, last) && events[e.sequence] != e.number {
				numbers = append(numbers, e.number)
			}
		}
	}
	return numbers
}
