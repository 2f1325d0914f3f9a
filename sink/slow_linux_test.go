package sink

import (
	"bytes"
	"context"
	"crypto/x509"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"outbox-relay/internal/event"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/sink/window"
)

// account is a listener that counts what is stored, and gives up at the first resync.
type account struct {
	indifferent
	stored atomic.Int64
	giveUp context.CancelCauseFunc
}

func (a *account) Stored(window.Stored) { a.stored.Add(1) }

func (a *account) Resync(why window.Reason) { a.giveUp(fmt.Errorf("a resync: %s", why)) }

// remote starts a server at the other end of a link of its own, with these lines in its configuration, and
// returns how to reach it.
func remote(t *testing.T, secure bool, lines string) (*testenv.Network, *testenv.Process, Config) {
	t.Helper()
	network := testenv.NewNetwork(t, 6<<20)
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "nats.conf"), []byte(lines), 0o600); err != nil {
		t.Fatal(err)
	}
	args := []string{"-a", "0.0.0.0", "-p", "4222", "-js", "-sd", dir, "-c", filepath.Join(dir, "nats.conf")}
	config := chainConfig("nats://"+network.Guest+":4222", 1)
	if secure {
		authority := testenv.NewAuthority(t)
		authority.Issue("server", func(c *x509.Certificate) { c.IPAddresses = []net.IP{net.ParseIP(network.Guest)} })
		args = append(args, "--tls", "--tlscert", authority.Path("server.pem"), "--tlskey", authority.Path("server.key"))
		config.TLS.CA = authority.Path("ca.pem")
	}
	program, args := network.Wrap(testenv.NATSBinary(t, ""), args...)
	server := testenv.StartBinary(t, program, nil, args...)
	server.WaitLog("Server is ready")
	return network, server, config
}

// On a link on which bytes move, an event takes the time that it needs, and those around it, too: no
// connection is lost, and nothing is sent twice.
func TestSlowLink(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for name, secure := range map[string]bool{"plain": false, "TLS": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			network, _, config := remote(t, secure, "")
			network.Throttle(t, "32kbit", "32kbit")
			requireOnce(t, config, 100, 100, 64<<10, 100, 8<<10, 100)
		})
	}
}

// requireOnce publishes events with payloads of these sizes, and requires that each is sent once over
// one connection.
func requireOnce(t *testing.T, config Config, sizes ...int) {
	t.Helper()
	ctx, giveUp := context.WithCancelCause(t.Context())
	defer giveUp(nil)
	client, heard := connectTo(t, config), &account{giveUp: giveUp}
	chain, stop := runChain(t, client, window.InTransit{}, heard)
	began := time.Now()
	for i, size := range sizes {
		if err := chain.Publish(ctx, uint64(i), sized(i, size)); err != nil {
			t.Fatal(err)
		}
	}
	if err := chain.Drain(ctx); err != nil {
		t.Fatalf("%d of %d events are stored, and after %s there was %v", heard.stored.Load(), len(sizes), time.Since(began), err)
	}
	t.Logf("%d events took %s", len(sizes), time.Since(began))
	stream, err := client.OpenStream(t.Context(), config.Stream)
	if err != nil {
		t.Fatal(err)
	}
	if err := stop(); err != context.Canceled {
		t.Error(err)
	}
	if n := client.Reconnects(); n != 0 {
		t.Errorf("the connection was lost %d times", n)
	}
	if stream.Last != uint64(len(sizes)) || int(heard.stored.Load()) != len(sizes) {
		t.Errorf("%d events gave %d messages, and %d count as stored", len(sizes), stream.Last, heard.stored.Load())
	}
}

// sized returns an event with a payload of that size.
func sized(i, size int) *event.Event {
	e := sample()
	e.ID = strconv.AppendInt([]byte("event_"), int64(i), 10)
	e.Payload = fmt.Appendf(nil, `"%s"`, bytes.Repeat([]byte("x"), size))
	return e
}

// A start and a resync read messages from the stream. A large one takes the time that it needs.
func TestLargeAnswerOnASlowLink(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	network, _, config := remote(t, false, "")
	client := connectTo(t, config)
	chain, stop := runChain(t, client, window.InTransit{}, indifferent{})
	if err := chain.Publish(t.Context(), 0, sized(0, 32<<10)); err != nil {
		t.Fatal(err)
	}
	if err := chain.Drain(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := stop(); err != context.Canceled {
		t.Error(err)
	}
	network.Throttle(t, "32kbit", "32kbit")
	if id, err := client.MessageID(t.Context(), owner.Name, 1); id != "event_0" {
		t.Errorf("%q, %v", id, err)
	}
}

// A server that has stopped is noticed although its kernel still takes what is sent, and so is a link on
// which nothing moves.
func TestDeadConnection(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for name, end := range map[string]func(*testing.T, *testenv.Network, *testenv.Process) (resume func()){
		"frozen server": func(_ *testing.T, _ *testenv.Network, s *testenv.Process) func() { s.Freeze(); return s.Thaw },
		"cut link": func(t *testing.T, n *testenv.Network, _ *testenv.Process) func() {
			n.Cut(t, true)
			return func() { n.Cut(t, false) }
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			network, server, config := remote(t, false, "")
			client := connectTo(t, config)
			chain, stop := runChain(t, client, window.InTransit{}, indifferent{})
			publishNumbered(t, chain, 0, 1)
			if err := chain.Drain(t.Context()); err != nil {
				t.Fatal(err)
			}
			resume := end(t, network, server)
			began := time.Now()
			publishNumbered(t, chain, 1, 2)
			testenv.Eventually(t, "the end of the connection", func() bool { return client.wire.live.Load() == nil })
			t.Logf("noticed after %s", time.Since(began))
			resume()
			if err := chain.Drain(t.Context()); err != nil {
				t.Fatal(err)
			}
			if err := stop(); err != context.Canceled {
				t.Error(err)
			}
		})
	}
}

// errorsOf is a log that hands out the errors in it.
type errorsOf struct {
	slog.Handler
	got chan string
}

func (errorsOf) Enabled(context.Context, slog.Level) bool { return true }

func (l errorsOf) Handle(_ context.Context, r slog.Record) error {
	r.Attrs(func(a slog.Attr) bool {
		if a.Key == "error" {
			l.got <- a.Value.String()
		}
		return true
	})
	return nil
}

// patient is a listener that no event may be rejected to.
type patient struct {
	indifferent
	*testing.T
}

func (p patient) Rejected(_ context.Context, _ uint64, e *event.Event, reason string) error {
	p.Errorf("event %s is rejected: %s", e.ID, reason)
	return nil
}

// The server closes a connection that brings no whole message for too long. The log says what to change
// there, and the event isn't at fault, however often that happens.
func TestServerGivesUpASlowLink(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	network, _, config := remote(t, false, `ping_interval: "1s"`)
	network.Throttle(t, "32kbit", "32kbit")
	config.InboxPrefix = "_INBOX_outbox"
	log := errorsOf{slog.DiscardHandler, make(chan string, 100)}
	client, err := Connect(t.Context(), config, slog.New(log))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	chain, stop := runChain(t, client, window.InTransit{}, patient{T: t})
	if err := chain.Publish(t.Context(), 0, sized(0, 64<<10)); err != nil {
		t.Fatal(err)
	}
	chain.Flush()
	if why := <-log.got; !strings.Contains(why, "raise ping_interval") {
		t.Errorf("the log says %q", why)
	}
	testenv.Eventually(t, "more attempts than an event has that is at fault", func() bool { return client.Reconnects() > 5 })
	if err := stop(); err != context.Canceled {
		t.Error(err)
	}
}
