package chaos

import (
	"context"
	"fmt"
	"strings"
	"time"

	"outbox-relay/internal/test/testenv"
)

func clustered(p plan) bool { return p.nodes > 1 }

var brokerFaults = []fault{
	{name: "NATS kill -9", on: broker, strike: func(s *season) injury {
		return s.downNodes(s.between(0, 2000), (*testenv.NATSProcess).Kill, s.leader())
	}},
	{name: "NATS SIGTERM", on: broker, strike: func(s *season) injury {
		return s.downNodes(s.between(0, 2000), (*testenv.NATSProcess).Terminate, s.leader())
	}},
	{name: "NATS down", on: broker, strike: func(s *season) injury {
		return s.downNodes(s.between(3000, 6000), (*testenv.NATSProcess).Kill, s.nats.nodes...)
	}},
	{name: "NATS frozen", on: broker, strike: func(s *season) injury {
		node := s.leader()
		node.Freeze()
		return injury{s.between(1000, 6000), node.Thaw}
	}},
	{name: "two NATS nodes killed", on: broker, fits: clustered, strike: func(s *season) injury {
		i := s.random.IntN(len(s.nats.nodes))
		return s.downNodes(s.between(1000, 5000), (*testenv.NATSProcess).Kill, s.nats.nodes[i], s.nats.nodes[(i+1)%len(s.nats.nodes)])
	}},
	{name: "a follower killed", on: broker, fits: clustered, strike: func(s *season) injury {
		leader := s.leader()
		for _, node := range s.nats.nodes {
			if node != leader {
				return s.downNodes(s.between(1000, 5000), (*testenv.NATSProcess).Kill, node)
			}
		}
		return injury{}
	}},
	{name: "stream leader steps down", on: broker, fits: clustered, strike: stepDown},
	{name: diskFull, on: broker, slow: true, weight: often, prepare: (*season).awaitMessage, strike: fillDisk},
}

const diskFull = "disk of a NATS server full"

// awaitMessage waits until the newest file of the stream has a message. Where the disk is full at
// the first one, nats-server (2.15.2) counts that as stored, although it never was.
func (s *season) awaitMessage() {
	s.Helper()
	s.awaitArrival(s.insertMarker(), true)
}

// fillDisk lets a server write nothing for some seconds. Once it could not write to a file,
// it does not try again before a restart.
func fillDisk(s *season) injury {
	s.Helper()
	node := s.nats.nodes[s.random.IntN(len(s.nats.nodes))]
	if s.random.IntN(2) == 0 {
		node = s.leader()
	}
	node.Disk.Fill()
	return injury{s.between(1000, 5000), func() {
		node.Disk.Free()
		node.Terminate()
		node.Start()
	}}
}

func (s *season) downNodes(hold time.Duration, end func(*testenv.NATSProcess), nodes ...*testenv.NATSProcess) injury {
	for _, node := range nodes {
		end(node)
	}
	return injury{hold, func() {
		for _, node := range nodes {
			node.Start()
		}
	}}
}

// leader is the node that leads the stream, or any where none does for now.
func (s *season) leader() *testenv.NATSProcess {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	stream, err := s.nats.js.Stream(ctx, streamName)
	if err == nil && stream.CachedInfo().Cluster != nil {
		for i, node := range s.nats.nodes {
			if stream.CachedInfo().Cluster.Leader == fmt.Sprintf("node%d", i+1) {
				return node
			}
		}
	}
	return s.nats.nodes[s.random.IntN(len(s.nats.nodes))]
}

func stepDown(s *season) injury {
	s.Helper()
	s.jetStream("let the stream's leader step down", func(ctx context.Context) error {
		answer, err := s.nats.nc.RequestWithContext(ctx, "$JS.API.STREAM.LEADER.STEPDOWN."+streamName, nil)
		if err == nil && strings.Contains(string(answer.Data), `"error"`) {
			return fmt.Errorf("the server says %s", answer.Data)
		}
		return err
	})
	return injury{}
}
