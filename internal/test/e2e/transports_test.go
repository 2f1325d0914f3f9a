package e2e

import (
	"crypto/tls"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"

	"outbox-relay/internal/test/testenv"
)

// Over a WebSocket, too, events are stored once and in order through a restart of the server and a crash.
func TestWebSocket(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	for _, scheme := range []string{"ws", "wss"} {
		t.Run(scheme, func(t *testing.T) {
			t.Parallel()
			port := testenv.FreePort(t)
			authority := testenv.NewAuthority(t)
			b := setupOn(t, testenv.Postgres(t), testenv.NATSOptions{Edit: func(o *server.Options) {
				o.Websocket = server.WebsocketOpts{Host: "127.0.0.1", Port: port, NoTLS: scheme == "ws"}
				if scheme == "wss" {
					o.Websocket.TLSConfig = &tls.Config{Certificates: []tls.Certificate{authority.Issue("server")}}
				}
			}})
			b.env["OUTBOX_NATS_URL"] = fmt.Sprintf("%s://127.0.0.1:%d/nats", scheme, port)
			if scheme == "wss" {
				requireEnd(t, b.start(), 1, "OUTBOX_NATS_CA")
				b.env["OUTBOX_NATS_CA"] = authority.Path("ca.pem")
			}
			r := b.streaming()
			r.WaitLog("server=" + scheme + "://")
			ids := b.insert(3000)
			b.nats.Restart()
			b.requireStatus("published", ids)
			release := b.holdRecording()
			ids = append(ids, b.text(`insert into events (aggregate_type, event_type, payload) values ('order', 'created', to_jsonb(repeat('x', 900000))) returning id`))
			b.requireStream(ids)
			b.killUnrecorded(r, release)
			r = b.streaming()
			b.requireStatus("published", ids)
			b.requireStream(ids)
			requireLeaves(t, r)
		})
	}
}

// In operator mode, credentials lead to the callout, and the callout checks the token.
func TestAuthCallout(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	operator := testenv.NewOperator(t)
	shop := operator.NewAccount(jwt.OperatorLimits{JetStreamLimits: jwt.JetStreamLimits{DiskStorage: -1, Streams: -1}})
	gate := operator.NewAccount(jwt.OperatorLimits{})
	serve := gate.AddCallout("sesame", shop)
	sentinel := filepath.Join(t.TempDir(), "sentinel.creds")
	gate.Creds(sentinel)
	url := testenv.NATS(t, testenv.NATSOptions{Edit: func(o *server.Options) {
		operator.Trust(o)
		o.Users = []*server.User{}
		o.AuthTimeout = 30
	}}).URL()
	serve(url)

	b := setup(t)
	b.env["OUTBOX_NATS_USER"] = ""
	b.env["OUTBOX_NATS_PASSWORD"] = ""
	requireEnd(t, b.start("NATS_URL="+url, "NATS_CREDS="+sentinel), 1, "connect to NATS")
	b.streaming("NATS_URL="+url, "NATS_CREDS="+sentinel, "NATS_TOKEN=sesame")
	b.requireStatus("published", b.insert(3))
}
