package chaos

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"outbox-relay/internal/test/testenv"
)

// awaitStreamLeader reports whether the stream gets a leader. It never does if every replica's blocks end before its Raft snapshot:
// each then waits for a leader to catch up from, and none stands for election. One or two such replicas can prevent an election, too.
// The test then gives up only after one has logged twelve attempts to catch up, which takes a minute.
//
// Source: nats-server 2.15.3, processCatchupSnapshot and monitorStream in server/jetstream_cluster.go.
func (tr *trial) awaitStreamLeader() (hasLeader bool) {
	tr.site.jetStream("elect the stream's leader", func(ctx context.Context) error {
		stream, err := tr.site.nats.js.Stream(ctx, streamName)
		if err == nil {
			err = checkLeader(stream.CachedInfo().Cluster)
		}
		hasLeader = err == nil
		var attempts []int
		for _, node := range tr.site.nats.nodes {
			attempts = append(attempts, strings.Count(node.Logs(), "catchup aborted, no leader"))
		}
		if slices.Min(attempts) >= 4 || slices.Max(attempts) >= 12 {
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
		return slices.ContainsFunc(problems, func(p reportedProblem) bool { return p.Effect != "notice" && strings.Contains(p.What, "leader") })
	})
	if !tr.relay.Running() || tr.isAllPublished() {
		tr.Fatalf("the relay doesn't wait for the stream; its last line: %s", tr.readLastLine())
	}
	tr.count("NATS IS BROKEN: the stream never gets a leader; status reports that, and no event is judged", 1)
	tr.Skip("the stream has no leader")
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

// stallLimit is how long a replica may stay behind its leader without storing anything.
const stallLimit = time.Minute

// replicaPosition is a server's name and the last sequence in its blocks.
type replicaPosition struct {
	server string
	last   uint64
}

// skipIfReplicaIsStalled ends the trial without a verdict if the consumer's replica, or both followers, have stopped following
// the stream's leader. No relay can get an event to the consumer then. since records when each position was first seen to be behind.
func (tr *trial) skipIfReplicaIsStalled(since map[replicaPosition]time.Time) {
	if len(tr.site.nats.nodes) == 1 {
		return
	}
	stored, _ := tr.readStream()
	var stalled []string
	for i, node := range tr.site.nats.nodes {
		_, last := tr.parseBlocks(tr.readImage(node))
		position := replicaPosition{fmt.Sprintf("node%d", i+1), last}
		switch {
		case len(stored) == 0 || last >= stored[len(stored)-1].sequence:
		case since[position].IsZero():
			since[position] = time.Now()
		case time.Since(since[position]) > stallLimit:
			stalled = append(stalled, position.server)
		}
	}
	if len(stalled) > 1 || slices.Contains(stalled, tr.readConsumer().Cluster.Leader) {
		tr.count("NATS IS BROKEN: a replica has stopped following its leader, and no event is judged", 1)
		tr.Skipf("%v store nothing, and the consumer lacks events %v; the problems of status are %+v", stalled, tr.listMissing(), tr.readProblems())
	}
}

// skipIfConsumerHangs ends the trial without a verdict if messages have waited for the consumer since began, and a server's log says
// that it can't read a block. nats-server 2.10.27 never gets past a block that its index lists, and that a power cut has emptied.
func (tr *trial) skipIfConsumerHangs(began time.Time) {
	cannotRead := func(node *testenv.NATSProcess) bool { return strings.Contains(node.Logs(), "no message cache") }
	if time.Since(began) > stallLimit && slices.ContainsFunc(tr.site.nats.nodes, cannotRead) && tr.readConsumer().NumPending > 0 {
		tr.count("NATS IS BROKEN: the consumer hangs at an emptied block, and no event is judged", 1)
		tr.Skipf("the consumer lacks events %v", tr.listMissing())
	}
}
