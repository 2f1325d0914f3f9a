package sink

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

const oneReplicaWarning = "NATS refuses three replicas"

// defaultStream is a stream without OUTBOX_STREAM_REPLICAS.
var defaultStream = StreamConfig{Name: "EVENTS", Create: true, Subjects: "events.*.*", SystemID: "7001", Slot: "shop"}

// connectWithLog returns a client and its log.
func connectWithLog(t *testing.T, config Config) (*Client, *lines) {
	t.Helper()
	log := new(lines)
	config.InboxPrefix = "_INBOX_outbox"
	client, err := Connect(t.Context(), config, slog.New(slog.NewTextHandler(log, nil)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client, log
}

// awaitPlacement waits until the cluster can place a stream with that many replicas. It leaves the stream READY behind.
func awaitPlacement(t *testing.T, client *Client, replicas int) {
	t.Helper()
	testenv.Eventually(t, "the cluster", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := client.js.CreateStream(ctx, jetstream.StreamConfig{Name: "READY", Replicas: replicas})
		if err != nil {
			t.Log(err)
		}
		return err == nil
	})
}

// requireReplicas opens the stream as the relay does, which repeats the attempt after a transient error.
func requireReplicas(t *testing.T, client *Client, config StreamConfig, want int) {
	t.Helper()
	testenv.Eventually(t, "the stream", func() bool {
		_, err := client.OpenStream(t.Context(), config)
		if errors.Is(err, ErrStream) {
			t.Fatal(err)
		}
		return err == nil
	})
	var described Description
	testenv.Eventually(t, "the stream's configuration", func() bool {
		var err error
		described, err = client.Describe(t.Context(), config)
		return err == nil
	})
	if got := described.Config.Replicas; got != want {
		t.Fatalf("got %d replicas, want %d", got, want)
	}
}

// runWithEachNATS runs a test with each version of nats-server that the run covers.
func runWithEachNATS(t *testing.T, test func(t *testing.T, binary string)) {
	for _, version := range testenv.NATSVersions() {
		t.Run("nats-server"+version, func(t *testing.T) {
			t.Parallel()
			test(t, testenv.NATSBinary(t, version))
		})
	}
}

// joinCluster makes an embedded server one node of the cluster that has these ports for its routes.
func joinCluster(o *server.Options, ports []int, node int) {
	o.ServerName = fmt.Sprint("node", node)
	o.Cluster = server.ClusterOpts{Name: "nodes", Host: "127.0.0.1", Port: ports[node]}
	for _, port := range ports {
		o.Routes = append(o.Routes, &url.URL{Scheme: "nats", Host: fmt.Sprintf("127.0.0.1:%d", port)})
	}
}

func TestClusterGetsThreeReplicas(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	runWithEachNATS(t, func(t *testing.T, binary string) {
		client, log := connectWithLog(t, Config{Servers: []string{testenv.NATSProcesses(t, binary, 3)[0].URL()}})
		requireReplicas(t, client, defaultStream, 3)

		// An explicit number holds, and the stream keeps it after the variable is removed.
		other := StreamConfig{Name: "OTHER", Create: true, Subjects: "other.*", Replicas: 1}
		requireReplicas(t, client, other, 1)
		other.Replicas = 0
		requireReplicas(t, client, other, 1)
		if log.has(oneReplicaWarning) {
			t.Error("the log has a warning")
		}
	})
}

func TestSingleServerGetsOneReplicaAtOnce(t *testing.T) {
	t.Parallel()
	// The second account has no room for three replicas, which the server checks before it finds that it is alone.
	for _, limits := range []string{"max_streams: 9", "max_store: 2MiB"} {
		client, log := connectWithLog(t, Config{Servers: []string{serveWith(t, 1, limits).URL()}})
		config := defaultStream
		config.MaxBytes = 1 << 20
		if err := client.TryCreate(t.Context(), config); err != nil {
			t.Errorf("%s: TryCreate: %v", limits, err)
		}
		began := time.Now()
		requireReplicas(t, client, config, 1)
		if took := time.Since(began); took > requestTimeout || log.has("WARN") {
			t.Errorf("%s: want no delay and no warning; it took %s", limits, took)
		}
	}
}

func TestClusterOfTwoGetsOneReplica(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	runWithEachNATS(t, func(t *testing.T, binary string) {
		client, log := connectWithLog(t, Config{Servers: []string{testenv.NATSProcesses(t, binary, 2)[0].URL()}})
		requireReplicas(t, client, defaultStream, 1)
		if !log.has(oneReplicaWarning) {
			t.Error("the log has no warning")
		}
	})
}

// After a restart of the other two servers, the cluster knows that it has a third one, and nothing else about it.
func TestCreationWaitsForAServerThatIsDown(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	runWithEachNATS(t, func(t *testing.T, binary string) {
		nodes := testenv.NATSProcesses(t, binary, 3)
		config := Config{Servers: []string{nodes[0].URL()}}
		awaitPlacement(t, connectTo(t, config), 3)
		for _, node := range nodes {
			node.Kill()
		}
		nodes[0].Start()
		nodes[1].Start()
		client := connectTo(t, config)
		testenv.Eventually(t, "the advice to start the server", func() bool {
			_, err := client.OpenStream(t.Context(), defaultStream)
			if err == nil || errors.Is(err, ErrStream) {
				t.Fatalf("got %v, want a transient error", err)
			}
			return strings.Contains(err.Error(), "OUTBOX_STREAM_REPLICAS=1")
		})
		nodes[2].Start()
		requireReplicas(t, client, defaultStream, 3)
	})
}

// A cluster is extended to three servers. Until the new one has joined, it answers like any cluster of two.
func TestCreationWaitsForAServerThatJoins(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	ports := []int{testenv.FreePort(t), testenv.FreePort(t), testenv.FreePort(t)}
	start := func(node int, routes []int) *testenv.NATSServer {
		return testenv.NATS(t, testenv.NATSOptions{Edit: func(o *server.Options) { joinCluster(o, routes, node) }})
	}
	client, log := connectWithLog(t, Config{Servers: []string{start(0, ports[:2]).URL()}})
	start(1, ports[:2])
	awaitPlacement(t, client, 2)
	opened := make(chan error, 1)
	go func() {
		_, err := client.OpenStream(t.Context(), defaultStream)
		opened <- err
	}()
	testenv.Eventually(t, "the first answer", func() bool { return len(opened) > 0 || log.has("waiting for three NATS servers") })
	start(2, ports)
	if err := <-opened; errors.Is(err, ErrStream) {
		t.Fatal(err)
	}
	requireReplicas(t, client, defaultStream, 3)
}

func TestReplicasUnderAccountLimits(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	free := jwt.JetStreamLimits{DiskStorage: -1, Streams: -1, Consumer: -1}
	small := jwt.JetStreamLimits{DiskStorage: 1 << 19, Streams: -1, Consumer: -1}
	tiers := func(limits jwt.JetStreamTieredLimits) jwt.OperatorLimits {
		return jwt.OperatorLimits{JetStreamTieredLimits: limits}
	}
	for name, c := range map[string]struct {
		limits   jwt.OperatorLimits
		replicas int    // 0: the stream is refused
		refusal  string // part of the error
	}{
		"only R1":         {limits: tiers(jwt.JetStreamTieredLimits{"R1": free}), replicas: 1},
		"only R3":         {limits: tiers(jwt.JetStreamTieredLimits{"R3": free}), replicas: 3},
		"R3 is too small": {limits: tiers(jwt.JetStreamTieredLimits{"R1": free, "R3": small}), replicas: 1},
		"only a small R3": {limits: tiers(jwt.JetStreamTieredLimits{"R3": small}), refusal: "OUTBOX_STREAM_MAX_BYTES"},
		"only a small R1": {limits: tiers(jwt.JetStreamTieredLimits{"R1": small}), refusal: "OUTBOX_STREAM_MAX_BYTES"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			runWithEachNATS(t, func(t *testing.T, binary string) {
				o := newOperator(t, c.limits)
				nodes := testenv.ConfiguredNATS(t, binary, 3, o.Config())
				o.account.Push(nodes)
				client, log := connectWithLog(t, Config{Servers: []string{nodes[0].URL()}, Auth: Auth{Creds: o.creds("relay.creds")}})
				config := defaultStream
				config.MaxBytes = 1 << 20
				var predicted error
				testenv.Eventually(t, "a prediction", func() bool {
					predicted = client.TryCreate(t.Context(), config)
					return predicted == nil || errors.Is(predicted, ErrStream)
				})
				if c.replicas == 0 {
					requireRefusal(t, predicted, c.refusal)
					_, err := client.OpenStream(t.Context(), config)
					requireRefusal(t, err, c.refusal)
					return
				}
				if predicted != nil {
					t.Errorf("TryCreate: %v", predicted)
				}
				requireReplicas(t, client, config, c.replicas)
				if warned := log.has(oneReplicaWarning); warned != (c.replicas == 1) {
					t.Errorf("warned: %t", warned)
				}
			})
		})
	}
}

// Without tiers, an account's storage limit counts each replica. Version 2.10.27 doesn't check that at creation, and accepts three.
func TestAccountWithoutRoomForThreeGetsOneReplica(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	client, log := connectWithLog(t, Config{Servers: []string{serveWith(t, 3, "max_store: 2MiB").URL()}})
	config := defaultStream
	config.MaxBytes = 1 << 20
	requireReplicas(t, client, config, 1)
	if !log.has(oneReplicaWarning) {
		t.Error("the log has no warning")
	}
}

// The servers of the domain decide, and not the leaf node that the relay is connected to.
func TestReplicasBehindALeafNode(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for _, servers := range []int{1, 3} {
		t.Run(fmt.Sprint("servers: ", servers), func(t *testing.T) {
			t.Parallel()
			var ports []int
			for range servers {
				ports = append(ports, testenv.FreePort(t))
			}
			var remote url.URL
			for node := range servers {
				testenv.NATS(t, testenv.NATSOptions{Edit: func(o *server.Options) {
					o.JetStreamDomain = "hub"
					o.LeafNode = server.LeafNodeOpts{Host: "127.0.0.1", Port: testenv.FreePort(t)}
					remote = url.URL{Scheme: "nats", User: url.UserPassword("anybody", "anybody"), Host: fmt.Sprintf("127.0.0.1:%d", o.LeafNode.Port)}
					if servers > 1 {
						joinCluster(o, ports, node)
					}
				}})
			}
			leaf := testenv.NATS(t, testenv.NATSOptions{NoJetStream: true, Edit: func(o *server.Options) {
				o.LeafNode.Remotes = []*server.RemoteLeafOpts{{URLs: []*url.URL{&remote}}}
			}})
			client, log := connectWithLog(t, Config{Servers: []string{leaf.URL()}, Domain: "hub"})
			requireReplicas(t, client, defaultStream, servers)
			if log.has(oneReplicaWarning) {
				t.Error("the log has a warning")
			}
		})
	}
}

func TestCommandAsksAClusterForThreeReplicas(t *testing.T) {
	t.Parallel()
	cluster := Server{Cluster: "nodes"}
	for _, c := range []struct{ command, want string }{
		{defaultStream.Command(cluster), "--replicas=3"},
		{defaultStream.Command(Server{}), "--replicas=1"},
		{defaultStream.withReplicas(1).Command(cluster), "--replicas=1"},
	} {
		if !strings.Contains(c.command, c.want) {
			t.Errorf("%s lacks %s", c.command, c.want)
		}
	}
}

func TestOnlyDefiniteRefusalsRuleOutReplicas(t *testing.T) {
	t.Parallel()
	const noPeers = "no suitable peers for placement"
	for refusal, want := range map[jetstream.APIError]bool{
		{ErrorCode: codeReplicasNotSupported}:                                                   true,
		{ErrorCode: codeNoTier}:                                                                 true,
		{ErrorCode: codeNoPeers, Description: noPeers}:                                          true,
		{ErrorCode: codeNoPeers, Description: noPeers + ", insufficient storage"}:               true,
		{ErrorCode: codeNoPeers, Description: noPeers + ", peer offline"}:                       false,
		{ErrorCode: codeNoPeers, Description: noPeers + ", peer offline, insufficient storage"}: false,
		{ErrorCode: codeNoPeers, Description: noPeers + ", miscellaneous issue"}:                false,
		{ErrorCode: codeNoPeers, Description: noPeers + ", a reason of a newer server"}:         false,
		{ErrorCode: codeServerFull}:                                                             false,
		{ErrorCode: codeSubjectOverlap}:                                                         false,
	} {
		if got := rulesOutReplicas(&refusal); got != want {
			t.Errorf("%v: got %t, want %t", &refusal, got, want)
		}
	}
}
