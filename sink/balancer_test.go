package sink_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/sink"
)

// startTLSBalancer ends TLS in front of a server that has none, and returns its own URL.
func startTLSBalancer(t *testing.T, certificate tls.Certificate, server string) string {
	listener, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{certificate}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	forward := func(to, from net.Conn) {
		_, _ = io.Copy(to, from)
		_ = to.Close()
	}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			upstream, err := net.Dial("tcp", strings.TrimPrefix(server, "nats://"))
			if err != nil {
				_ = client.Close()
				continue
			}
			go forward(client, upstream)
			go forward(upstream, client)
		}
	}()
	return fmt.Sprint("tls://localhost:", listener.Addr().(*net.TCPAddr).Port)
}

func TestTLSEndsAtBalancer(t *testing.T) {
	t.Parallel()
	authority := testenv.NewAuthority(t)
	broker := testenv.NATS(t, testenv.NATSOptions{})
	url := startTLSBalancer(t, authority.Issue("server"), broker.URL())
	trust := sink.TLS{CA: authority.Path("ca.pem"), First: true}
	client, err := connect(t, url, trust)
	if err != nil {
		t.Fatal(err)
	}
	broker.Restart()
	testenv.Eventually(t, "a reconnect", func() bool { return client.Reconnects() > 0 && client.Connected() })
	if server := client.Server(); server.TLS == nil || server.URL != url {
		t.Errorf("connected to %+v", server)
	}

	for _, scheme := range []string{"tls", "TLS"} {
		plain := strings.Replace(broker.URL(), "nats", scheme, 1)
		requireRefusal(t, plain, trust, "OUTBOX_NATS_TLS_FIRST")
		requireRefusal(t, plain, sink.TLS{}, "set up TLS on the server")
	}

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	_, err = sink.Connect(ctx, sink.Config{Servers: []string{url}, TLS: sink.TLS{CA: trust.CA}, InboxPrefix: "_INBOX"}, slog.New(slog.DiscardHandler))
	if err == nil || !strings.Contains(err.Error(), "set OUTBOX_NATS_TLS_FIRST=true") {
		t.Errorf("without a greeting, the error is %v", err)
	}
}
