package sink

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"outbox-relay/internal/test/testenv"
)

// The NATS permissions that we ship must work in a JetStream domain. They need each API subject in two forms. The domain's own
// server checks the prefix "$JS.API", and a leaf node checks the prefix "$JS.<domain>.API".
func TestPermissionsInDomain(t *testing.T) {
	t.Parallel()
	port := testenv.FreePort(t)
	hub := testenv.NATS(t, testenv.NATSOptions{Edit: func(o *server.Options) {
		o.JetStreamDomain = "hub"
		o.LeafNode.Host = "127.0.0.1"
		o.LeafNode.Port = port
		o.Users = []*server.User{testenv.DomainUser(t), testenv.OtherUser(t), {Username: "leaf", Password: "leaf"}}
	}})
	leaf := testenv.NATS(t, testenv.NATSOptions{NoJetStream: true, Edit: func(o *server.Options) {
		remote := &url.URL{Scheme: "nats", User: url.UserPassword("leaf", "leaf"), Host: fmt.Sprintf("127.0.0.1:%d", port)}
		o.ServerName = "leaf"
		o.LeafNode.Remotes = []*server.RemoteLeafOpts{{URLs: []*url.URL{remote}}}
		o.Users = []*server.User{testenv.DomainUser(t), testenv.OtherUser(t)}
	}})
	config := StreamConfig{Name: "EVENTS", Create: true, Subjects: "events.*.*"}
	for _, broker := range []*testenv.NATSServer{hub, leaf} {
		relay := connectTo(t, Config{Servers: []string{broker.URL()}, Domain: "hub",
			Auth: Auth{User: testenv.RelayName, Password: func() (string, error) { return testenv.RelayName, nil }}})
		testenv.Eventually(t, "the relay's access to the stream", func() bool {
			stream, err := relay.OpenStream(t.Context(), config)
			return err == nil && cmp.Or(relay.TryPublish(t.Context(), config), relay.TryRead(t.Context(), stream)) == nil
		})
		if err := relay.TryRead(t.Context(), Stream{Name: "OTHER"}); !errors.As(err, new(*DeniedError)) {
			t.Errorf("the denial is not recognized: %v", err)
		}
		requireStreamProtected(t, broker)
	}
}

func requireStreamProtected(t *testing.T, broker *testenv.NATSServer) {
	t.Helper()
	for _, prefix := range []string{"$JS.API.STREAM.", "$JS.hub.API.STREAM."} {
		other, err := nats.Connect(broker.URL(), nats.UserInfo("other", "other"), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(other.Close)
		for _, request := range []string{"PURGE.EVENTS", "MSG.DELETE.EVENTS", "UPDATE.EVENTS", "RESTORE.EVENTS", "CREATE.OTHER", "DELETE.EVENTS"} {
			err := cmp.Or(other.Publish(prefix+request, nil), other.Flush(), other.LastError())
			if !errors.Is(err, nats.ErrPermissionViolation) || !strings.Contains(err.Error(), "STREAM."+request) {
				t.Errorf("a consumer may publish on %s%s: %v", prefix, request, err)
			}
		}
	}
}
