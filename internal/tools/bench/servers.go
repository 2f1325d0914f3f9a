package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/test/testenv/machine"
	"outbox-relay/internal/test/testenv/natsnode"
	"outbox-relay/internal/test/testenv/pgserver/child"
	"outbox-relay/internal/tools/bench/measure"
)

const natsVersion = server.VERSION

const loopback = "127.0.0.1"

// servers are Postgres, and the programs built for a run.
type servers struct {
	// natsArgs are more arguments for each nats-server.
	natsArgs []string
	dir      string
	outboxes *measure.Server
	network  *machine.Network // where the relays of remote workloads run; nil: there are none

	// relayProgram is the path of the relay that is being measured.
	relayProgram string
	// certificate is the file with the certificate and key for new brokers. If it is empty, they don't use TLS.
	certificate string
	// recorders are the consumers with an inbox, once they are built.
	recorders []recorderPair
	// pool is examples/testdata/pool. It is built with them.
	pool recorder
}

// newServers starts Postgres. With a network, it also listens to a host of its own there.
// relayBinary is the path of the relay to measure. If it is empty, the relay is built.
func newServers(ctx context.Context, network bool, relayBinary string) (*servers, error) {
	s := &servers{}
	var err error
	if s.dir, err = os.MkdirTemp("", "outbox-relay-bench-"); err != nil {
		return s, err
	}
	if err := s.installPrograms(ctx, relayBinary); err != nil {
		return s, err
	}
	settings := map[string]string{"shared_buffers": "256MB"}
	if network {
		if s.network, err = machine.NewNetwork(6 << 20); err != nil {
			return s, err
		}
		settings["listen_addresses"] = loopback + "," + s.network.Host
	}
	if s.outboxes, err = measure.Start(ctx, settings); err != nil || !network {
		return s, err
	}
	return s, s.outboxes.Admin(ctx, `copy (select 'host all all `+s.network.Guest+`/32 trust') to program 'cat >> pg_hba.conf'`, `select pg_reload_conf()`)
}

// installPrograms puts nats-server and the relay into s.dir.
func (s *servers) installPrograms(ctx context.Context, relayBinary string) error {
	build := func(program, pkg string) error {
		_, err := machine.RunGo(ctx, "", []string{"CGO_ENABLED=0"}, "build", "-o", s.path(program), pkg)
		return err
	}
	if err := build("nats-server", "github.com/nats-io/nats-server/v2"); err != nil {
		return err
	}
	s.relayProgram = s.path("relay")
	if relayBinary == "" {
		return build("relay", "outbox-relay")
	}
	program, err := os.ReadFile(relayBinary)
	if err != nil {
		return err
	}
	return os.WriteFile(s.relayProgram, program, 0o700)
}

func (s *servers) close() error {
	var err error
	if s.outboxes != nil {
		err = s.outboxes.Close()
	}
	if s.network != nil {
		err = errors.Join(err, s.network.Close())
	}
	return errors.Join(err, os.RemoveAll(s.dir))
}

func (s *servers) path(name string) string { return filepath.Join(s.dir, name) }

// broker is one nats-server process, or a cluster of them.
type broker struct {
	nodes []*child.Process
	urls  []string
	// args has the arguments of each node.
	args         [][]string
	program, dir string
	nc           *nats.Conn
	js           jetstream.JetStream
	remote       *machine.Network // where its relays run; nil: here
	certificate  string           // as in servers
}

// startBroker starts n servers with an empty store, on files. remote is where their relays run; nil: here.
func (s *servers) startBroker(ctx context.Context, n int, remote *machine.Network) (*broker, error) {
	b := &broker{program: s.path("nats-server"), dir: s.path("nats"), remote: remote, certificate: s.certificate}
	if err := b.start(ctx, n, s.natsArgs); err != nil {
		return nil, errors.Join(err, b.close())
	}
	return b, nil
}

func (b *broker) start(ctx context.Context, n int, args []string) error {
	host := loopback
	if b.remote != nil {
		host = b.remote.Host
	}
	nodes, err := natsnode.Plan(b.dir, host, n)
	if err != nil {
		return err
	}
	if b.certificate != "" {
		args = append([]string{"--tls", "--tlscert", b.certificate, "--tlskey", b.certificate}, args...)
	}
	b.args = nil
	for i, node := range nodes {
		config, err := b.writeConfig(i)
		if err != nil {
			return err
		}
		b.args = append(b.args, slices.Concat([]string{"-c", config}, node.Args, args))
		process, err := b.startNode(i)
		if err != nil {
			return err
		}
		b.nodes, b.urls = append(b.nodes, process), append(b.urls, node.URL())
	}
	return b.connect(ctx)
}

// nodeTag returns the tag by which a stream can be placed on a node.
func nodeTag(i int) string { return fmt.Sprint("node", i+1) }

// writeConfig writes the settings of a node that have no flag, and returns the file's path.
func (b *broker) writeConfig(i int) (string, error) {
	path := filepath.Join(b.dir, nodeTag(i)+".conf")
	return path, errors.Join(os.MkdirAll(b.dir, 0o700), os.WriteFile(path, []byte("server_tags: ["+nodeTag(i)+"]\n"), 0o600))
}

func (b *broker) startNode(i int) (*child.Process, error) {
	return child.Start(exec.Command(b.program, b.args[i]...), syscall.SIGKILL)
}

func (b *broker) endNode(i int, signal syscall.Signal) {
	_ = b.nodes[i].Signal(signal) // it may have ended
	<-b.nodes[i].Done()
}

// connect waits until streams can be made.
func (b *broker) connect(ctx context.Context) error {
	err := await(ctx, "NATS to accept connections", 5*time.Millisecond, func() (bool, error) {
		var err error
		b.nc, err = b.dial(b.url())
		return err == nil, nil
	})
	if err != nil {
		return err
	}
	if b.js, err = jetstream.New(b.nc); err != nil {
		return err
	}
	return await(ctx, "JetStream", 20*time.Millisecond, func() (bool, error) {
		config := jetstream.StreamConfig{Name: "READY", Subjects: []string{"ready"}, Replicas: len(b.nodes)}
		if _, err := b.js.CreateStream(ctx, config); err != nil {
			return false, nil // it has no leader yet, or not all nodes
		}
		return true, b.js.DeleteStream(ctx, config.Name)
	})
}

// dial connects to a URL of the broker, with TLS if the broker requires it.
func (b *broker) dial(url string) (*nats.Conn, error) {
	if b.certificate == "" {
		return nats.Connect(url, nats.MaxReconnects(-1), nats.ReconnectWait(20*time.Millisecond))
	}
	return nats.Connect(url, nats.RootCAs(b.certificate))
}

// checkMessageCount returns an error unless the stream has stored exactly so many messages.
func (b *broker) checkMessageCount(ctx context.Context, want int) error {
	stored, err := b.last(ctx)
	if err == nil && stored != uint64(want) {
		return fmt.Errorf("the stream has %d messages, not %d", stored, want)
	}
	return err
}

func (b *broker) url() string { return strings.Join(b.urls, ",") }

// cpu is what all nodes have used.
func (b *broker) cpu() (time.Duration, error) {
	var pids []int
	for _, node := range b.nodes {
		pids = append(pids, node.Pid())
	}
	return sumCPU(pids)
}

// stop ends the servers, and leaves what they have stored.
func (b *broker) stop() {
	if b.nc != nil {
		b.nc.Close()
	}
	for i := range b.nodes {
		b.endNode(i, syscall.SIGTERM)
	}
	b.nodes, b.urls = nil, nil
}

func (b *broker) close() error {
	b.stop()
	return os.RemoveAll(b.dir)
}

// await asks again and again until done.
func await(ctx context.Context, what string, pace time.Duration, done func() (bool, error)) error {
	ctx, cancel := context.WithTimeoutCause(ctx, 10*time.Minute, fmt.Errorf("waited 10 minutes for %s", what))
	defer cancel()
	return wait.Until(ctx, pace, done)
}
