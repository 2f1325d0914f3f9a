package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/tools/bench/measure"
	"outbox-relay/sink/streamview"
)

const (
	// trialSubjects is the number of subjects. With OUTBOX_STREAM_MODE=any, each has its own stream.
	trialSubjects = 6
	// longestPause ends a measurement, for a build that never resumes.
	longestPause = 90 * time.Second
	// trialTimeout is short, since NATS drops a request that finds no leader.
	trialTimeout = 250 * time.Millisecond
)

// faultTrial is a running relay with its own database and NATS. Each stream has a durable and an ordered consumer.
type faultTrial struct {
	servers  *servers
	db       *measure.Database
	broker   *broker
	balancer *balancer
	relay    *relay
	settings []string
	streams  []string
	// committed counts the events so far, which are spread evenly over the streams.
	committed int
}

// runFaultTrial measures one fault with s.relayProgram.
func (s *servers) runFaultTrial(ctx context.Context, f pauseFault, mode string) (_ time.Duration, err error) {
	t := &faultTrial{servers: s}
	if t.db, err = s.outboxes.NewDatabase(ctx, 20_000); err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, t.db.Drop(ctx)) }()
	if t.broker, err = s.startBroker(ctx, f.nodes, nil); err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, t.broker.close()) }()
	if t.balancer, err = startBalancer(t.broker.urls); err != nil {
		return 0, err
	}
	defer t.balancer.close()
	t.settings = append([]string{"OUTBOX_STREAM=", "OUTBOX_STREAM_MODE=" + mode, "OUTBOX_NATS_URL=" + t.balancer.url()}, f.settings...)
	if err := errors.Join(t.createStreams(ctx, mode, f.replicas), t.migrate(ctx)); err != nil {
		return 0, err
	}
	if f.replicas > 1 {
		if err := t.chooseLeaders(ctx, f.isFirstNodeLeader); err != nil {
			return 0, err
		}
	}
	if err := t.startRelay(); err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, t.relay.stop()) }()
	if err := t.deliverFirstEvents(ctx); err != nil {
		return 0, err
	}
	return f.strike(t, ctx)
}

// createStreams places streams with one replica on the first node.
func (t *faultTrial) createStreams(ctx context.Context, mode string, replicas int) error {
	subjects := map[string]string{stream: "events.*.*"}
	if mode == "any" {
		clear(subjects)
		for i := range trialSubjects {
			subjects[fmt.Sprint(stream, i)] = fmt.Sprintf("events.%d.*", i)
		}
	}
	for name, subject := range subjects {
		config := jetstream.StreamConfig{Name: name, Subjects: []string{subject}, Replicas: replicas}
		if replicas < len(t.broker.nodes) {
			config.Placement = &jetstream.Placement{Tags: []string{nodeTag(0)}}
		}
		if _, err := t.broker.js.CreateStream(ctx, config); err != nil {
			return fmt.Errorf("create stream %s: %w", name, err)
		}
		t.streams = append(t.streams, name)
	}
	return nil
}

// chooseLeaders asks the leaders of the streams to step down until the first node leads all streams, or none.
func (t *faultTrial) chooseLeaders(ctx context.Context, wantsFirstNode bool) error {
	return t.awaitStreams(ctx, func(info *jetstream.StreamInfo) bool {
		if !hasCurrentReplicas(info) {
			return false
		}
		if (info.Cluster.Leader == nodeTag(0)) == wantsFirstNode {
			return true
		}
		_, _ = t.broker.nc.Request("$JS.API.STREAM.LEADER.STEPDOWN."+info.Config.Name, nil, trialTimeout) // the next reading shows the result
		return false
	})
}

func (t *faultTrial) migrate(ctx context.Context) error {
	cmd := exec.CommandContext(ctx, t.servers.path("relay"), "migrate")
	cmd.Env = relayEnvironment(t.db.URL, t.db, t.broker, t.settings...)
	out, err := cmd.CombinedOutput()
	return fault.Wrap(err, "migrate: %s", out)
}

func (t *faultTrial) startRelay() error {
	started, err := t.servers.startRelay(t.db, t.broker, t.settings...)
	if err == nil {
		t.relay = started
	}
	return err
}

// deliverFirstEvents lets each stream store an event, and creates its consumers.
func (t *faultTrial) deliverFirstEvents(ctx context.Context) error {
	err := errors.Join(t.relay.awaitCheckpoint(ctx, t.db, streaming), t.commitEvents(ctx),
		t.relay.awaitCheckpoint(ctx, t.db, `not exists (select from events where status = 'pending')`))
	if err != nil {
		return err
	}
	for _, name := range t.streams {
		if err := t.createConsumers(ctx, name); err != nil {
			return fmt.Errorf("create the consumers of stream %s: %w", name, err)
		}
	}
	return nil
}

// createConsumers creates a durable consumer, and ordered ones until NATS has put one on the first node.
func (t *faultTrial) createConsumers(ctx context.Context, name string) error {
	durable, err := t.broker.js.CreateConsumer(ctx, name, jetstream.ConsumerConfig{Durable: "worker"})
	if err != nil {
		return err
	}
	// On a cluster, a new consumer's subscription can reach our server after the answer to its creation.
	var message jetstream.Msg
	err = await(ctx, "the consumer's first message", 0, func() (bool, error) {
		message, err = durable.Next()
		if errors.Is(err, nats.ErrNoResponders) {
			return false, nil
		}
		return true, err
	})
	if err != nil {
		return err
	}
	if err := message.DoubleAck(ctx); err != nil {
		return err
	}
	return await(ctx, "an ordered consumer on the first node", 0, func() (bool, error) {
		ordered, err := t.broker.js.OrderedConsumer(ctx, name, jetstream.OrderedConsumerConfig{})
		return err == nil && (len(t.broker.nodes) == 1 || ordered.CachedInfo().Cluster.Leader == nodeTag(0)), err
	})
}

// commitEvents writes one event for each subject. They have no aggregate id, so with any each waits for the one before it.
func (t *faultTrial) commitEvents(ctx context.Context) error {
	t.committed += trialSubjects
	_, err := t.db.SQL.Exec(ctx, `insert into events (aggregate_type, event_type, payload)
		select i - 1, 'created', '{}' from generate_series(1, $1) i`, trialSubjects)
	return err
}

func (t *faultTrial) commitAndMeasure(ctx context.Context) (time.Duration, error) {
	if err := errors.Join(t.commitEvents(ctx), t.awaitLeaders(ctx)); err != nil {
		return 0, err
	}
	return t.measurePause(ctx)
}

// measurePause returns the time until all committed events are stored, or longestPause.
func (t *faultTrial) measurePause(ctx context.Context) (time.Duration, error) {
	began := time.Now()
	err := t.awaitStreams(ctx, func(info *jetstream.StreamInfo) bool {
		return int(info.State.LastSeq) >= t.committed/len(t.streams) || time.Since(began) >= longestPause
	})
	return time.Since(began), err
}

func (t *faultTrial) awaitLeaders(ctx context.Context) error {
	return t.awaitStreams(ctx, func(*jetstream.StreamInfo) bool { return true })
}

// awaitStreams waits until the leader of each stream has given an answer that meets the condition.
func (t *faultTrial) awaitStreams(ctx context.Context, isMet func(*jetstream.StreamInfo) bool) error {
	for _, name := range t.streams {
		err := await(ctx, "stream "+name, 20*time.Millisecond, func() (bool, error) {
			limited, cancel := context.WithTimeout(ctx, trialTimeout)
			defer cancel()
			found, err := t.broker.js.Stream(limited, name)
			return err == nil && streamview.CheckLeader(found.CachedInfo()) == nil && isMet(found.CachedInfo()), nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// awaitMetaLeader waits until the cluster's leader answers, or until a server answers that there is none.
func (t *faultTrial) awaitMetaLeader(ctx context.Context, isWanted bool) error {
	return await(ctx, "a change of the meta leader", 100*time.Millisecond, func() (bool, error) {
		limited, cancel := context.WithTimeout(ctx, trialTimeout)
		defer cancel()
		_, err := t.broker.js.AccountInfo(limited)
		return isWanted && err == nil || !isWanted && streamview.IsLeaderless(err), nil
	})
}
