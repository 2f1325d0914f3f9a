package sink

import (
	"context"
	"log/slog"
	"net"
	"os"
	"outbox-relay/internal/test/testenv"
	"testing"
	"testing/synctest"
	"time"
)

func TestAdvertisedAddressesDelayOthersOnlyBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const slowLink = 4 * time.Second
		d := newDialer(func(_ context.Context, _, address string) (net.Conn, error) {
			if address == "unreachable:4222" {
				time.Sleep(dialWait)
				return nil, os.ErrDeadlineExceeded
			}
			time.Sleep(slowLink)
			conn, _ := net.Pipe()
			return conn, nil
		}, []string{"tls://user:secret@balancer"})
		for i, step := range []struct {
			address  string
			takes    time.Duration
			connects bool
		}{
			{"unreachable:4222", advertisedWait, false},
			{"unreachable:4222", 0, false},
			{"slow:4222", advertisedWait, false},
			{"balancer:4222", slowLink, true},
			{"slow:4222", slowLink, true},
			{"slow:4222", slowLink, true},
			{"unreachable:4222", advertisedWait, false},
		} {
			began := time.Now()
			_, err := d.dial(t.Context(), "tcp", step.address)
			if took := time.Since(began); took != step.takes || (err == nil) != step.connects {
				t.Errorf("step %d: took %s with the error %v, want %+v", i, took, err, step)
			}
		}
		time.Sleep(dialWait) // for the last attempt in the background
	})
}

// The balancer prefers the server that the client leaves, until that has two connections.
func TestBalancerIsAskedForAnotherServer(t *testing.T) {
	t.Parallel()
	preferred := testenv.NATS(t, testenv.NATSOptions{})
	other := testenv.NATS(t, testenv.NATSOptions{})
	balance := func(ctx context.Context, network, _ string) (net.Conn, error) {
		chosen := preferred
		if preferred.Server().NumClients() >= 2 {
			chosen = other
		}
		return new(net.Dialer).DialContext(ctx, network, chosen.Server().Addr().String())
	}
	client, err := Connect(t.Context(), Config{Servers: []string{"nats://balancer"}, Dial: balance, InboxPrefix: "_INBOX"}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	conn := client.wire.live.Load()
	conn.isClustered.Store(true)
	client.leave(conn, "a test")
	testenv.Eventually(t, "a reconnect", func() bool { return client.Reconnects() > 0 })
	if client.nc.ConnectedServerId() != other.Server().ID() {
		t.Error("the client is back at the server that it has left")
	}
	testenv.Eventually(t, "the end of the unwanted connections", func() bool { return preferred.Server().NumClients() == 0 })
}
