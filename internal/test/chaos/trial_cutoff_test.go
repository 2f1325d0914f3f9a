package chaos

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// runCutOff cuts the relay's server off from its cluster. Events must reach the consumer before that server rejoins,
// each once and in order, and without a remedy.
func runCutOff(tr *trial) {
	// With any, the duplicate window must outlast the move to another server. It must also end within trialPatience:
	// a leader of 2.10 that steps down can keep the id of a message that it never stored, and refuse it for the whole window.
	config := jetstream.StreamConfig{Replicas: 3, Duplicates: 75 * time.Second}
	if tr.mode == "own" {
		config.Duplicates = duplicateWindow
	}
	tr.setUp(config, tr.tossCoin() && tr.mode == "own")
	tr.commitEvents(5)
	tr.consumeUpTo(tr.committed)
	index := tr.findRelayServer()
	server := tr.site.nats.nodes[index]
	isLeader := tr.seed/2%2 == 0
	tr.placeLeader(index, isLeader)
	if isLeader {
		tr.count("the server was the stream's leader", 1)
	}

	// The consumer uses only the other two servers.
	tr.site.nats.nc.Close()
	tr.site.nats.nodes = slices.Delete(tr.site.nats.nodes, index, index+1)
	tr.site.dial()

	if tr.tossCoin() {
		tr.commitEvents(100)
		tr.consumeUpTo(len(tr.received) + 1)
		tr.count("the cut came in a burst of events", 1)
	}
	defer tr.describeFailure()
	server.CutOff()
	tr.awaitFlow("while the server is cut off")
	if tr.findRelayURL() == server.URL() {
		tr.Fatal("events flow through the server that should be cut off")
	}
	server.Rejoin()
	tr.awaitFlow("after the server has rejoined")
	testenv.Eventually(tr.T, "all rows to be marked", tr.isAllPublished)
	testenv.Eventually(tr.T, "the consumer to receive all events", func() bool {
		tr.consume(tr.committed) // Redeliveries come first, and could fill a smaller batch.
		return len(tr.received) == tr.committed
	})
	tr.requireEachEventOnce()
	if losses := tr.readLosses(); len(losses) > 0 {
		tr.Fatalf("nothing is lost, but status reports %+v", losses)
	}
}

var connectedServer = regexp.MustCompile(`connected to NATS.* server=(\S+)`)

// findRelayURL returns the server of the relay's latest connection, according to its log.
func (tr *trial) findRelayURL() string {
	matches := connectedServer.FindAllStringSubmatch(tr.relay.Logs(), -1)
	if len(matches) == 0 {
		tr.Fatal("the relay's log names no NATS server")
	}
	return matches[len(matches)-1][1]
}

func (tr *trial) findRelayServer() (index int) {
	url := tr.findRelayURL()
	return slices.IndexFunc(tr.site.nats.nodes, func(node *testenv.NATSProcess) bool { return node.URL() == url })
}

// placeLeader makes the stream's leaders step down until the server with that index has the wanted role.
func (tr *trial) placeLeader(index int, isLeader bool) {
	testenv.Eventually(tr.T, "the wanted leader of the stream", func() bool {
		leader := tr.site.stream().Cluster.Leader
		if leader != "" && (leader == fmt.Sprintf("node%d", index+1)) == isLeader {
			return true
		}
		tr.site.jetStream("elect another leader", func(ctx context.Context) error {
			_, err := tr.site.nats.nc.RequestWithContext(ctx, "$JS.API.STREAM.LEADER.STEPDOWN."+streamName, nil)
			return err
		})
		return false
	})
}

// awaitFlow commits a few events per second until the consumer receives the first of them.
func (tr *trial) awaitFlow(when string) {
	began := time.Now()
	first := tr.committed + 1
	testenv.EventuallyWithin(tr.T, trialPatience, "events to flow "+when, func() bool {
		if !tr.relay.Running() {
			tr.Fatalf("the relay has exited: %s", tr.readLastLine())
		}
		tr.commitEvents(2)
		tr.consume(tr.committed)
		return tr.received[first]
	})
	tr.Logf("events flow %s, within %s", when, time.Since(began).Round(time.Second))
}

// requireEachEventOnce also checks the order. That holds in both modes, since all events have one aggregate.
func (tr *trial) requireEachEventOnce() {
	events, _ := tr.readStream()
	isExact := len(events) == tr.committed
	for i, e := range events {
		isExact = isExact && e.number == i+1
	}
	if !isExact {
		tr.Fatalf("the stream should have events 1 to %d, but has %s", tr.committed, formatEvents(events))
	}
}
