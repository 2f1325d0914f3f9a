package sink

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// serveWith starts n servers, more than one of them as a cluster, whose only account has these limits in
// the notation of nats-server's configuration. Streams have a duplicate window of a minute at most.
func serveWith(t *testing.T, n int, limits string) *testenv.NATSServer {
	t.Helper()
	var servers []*testenv.NATSServer
	var routes []string
	for range n {
		routes = append(routes, fmt.Sprintf("nats://127.0.0.1:%d", testenv.FreePort(t)))
	}
	path := filepath.Join(t.TempDir(), "nats.conf")
	text := fmt.Sprintf(`accounts { SHOP { users: [ { user: relay, password: relay } ], jetstream { %s } } }, no_auth_user: relay`, limits)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	for i, route := range server.RoutesFromStr(strings.Join(routes, ",")) {
		config, err := server.ProcessConfigFile(path)
		if err != nil {
			t.Fatal(err)
		}
		servers = append(servers, testenv.NATS(t, testenv.NATSOptions{Edit: func(o *server.Options) {
			o.Accounts, o.Users, o.NoAuthUser = config.Accounts, config.Users, config.NoAuthUser
			o.JetStreamLimits.Duplicates = time.Minute
			if n > 1 {
				port, _ := strconv.Atoi(route.Port())
				o.ServerName = fmt.Sprint("node", i)
				o.Cluster = server.ClusterOpts{Name: "nodes", Host: "127.0.0.1", Port: port}
				o.Routes = server.RoutesFromStr(strings.Join(routes, ","))
			}
		}}))
	}
	return servers[0]
}

// What only a change of the configuration helps ends the relay, with the variable that helps. TryCreate says
// it beforehand in the same words, and creates nothing; cured, both find nothing wrong.
func TestCreateUnderLimits(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for name, c := range map[string]struct {
		limits string
		edit   func(*StreamConfig)
		want   string
		cure   func(*StreamConfig) // nil: it isn't up to the relay
	}{
		"max_bytes_required": {"max_bytes_required: true", func(*StreamConfig) {}, "OUTBOX_STREAM_MAX_BYTES", func(c *StreamConfig) { c.MaxBytes = 1 << 20 }},
		"max_stream_bytes":   {"disk_max_stream_bytes: 2MiB", func(c *StreamConfig) { c.MaxBytes = 3 << 20 }, "OUTBOX_STREAM_MAX_BYTES", func(c *StreamConfig) { c.MaxBytes = 2 << 20 }},
		"max_store":          {"max_store: 2MiB", func(c *StreamConfig) { c.MaxBytes = 2 << 20 }, "OUTBOX_STREAM_MAX_BYTES", func(c *StreamConfig) { c.MaxBytes = 1 << 20 }},
		"all is reserved":    {"max_store: 1MiB", func(*StreamConfig) {}, "max_store", nil},
		"max_streams":        {"max_streams: 1", func(*StreamConfig) {}, "max_streams", nil},
		"window":             {"max_streams: 9", func(c *StreamConfig) { c.DuplicateWindow = time.Hour }, "OUTBOX_STREAM_DUPLICATE_WINDOW", func(c *StreamConfig) { c.DuplicateWindow = 0 }},
		"subjects": {"max_streams: 9", func(c *StreamConfig) { c.Subjects = "other.*" },
			"overlap with those of OTHER: if the consumers read that stream", func(c *StreamConfig) { c.Subjects = "shop.*" }},
		"replicas": {"max_streams: 9", func(c *StreamConfig) { c.Replicas = 3 }, "OUTBOX_STREAM_REPLICAS", func(c *StreamConfig) { c.Replicas = 1 }},
	} {
		for _, servers := range []int{1, 2} {
			t.Run(fmt.Sprintf("%s, servers: %d", name, servers), func(t *testing.T) {
				t.Parallel()
				client := connectTo(t, Config{Servers: []string{serveWith(t, servers, c.limits).URL()}})
				createOther(t, client)
				want := owner
				want.Create, want.Own = true, "OUTBOX_STREAM=SHOP and OUTBOX_SUBJECT=shop.{event_type}"
				c.edit(&want)
				if name != "replicas" || servers == 1 { // how many servers a cluster has, only creation tells
					requireRefusal(t, client.TryCreate(t.Context(), want), c.want)
				}
				_, err := client.OpenStream(t.Context(), want)
				requireRefusal(t, err, c.want)
				if c.cure == nil {
					return
				}
				c.cure(&want)
				if err := client.TryCreate(t.Context(), want); err != nil {
					t.Errorf("cured, it says beforehand: %v", err)
				}
				if _, err := client.OpenStream(t.Context(), want); err != nil {
					t.Errorf("cured: %v", err)
				}
			})
		}
	}
}

// createOther creates a stream as soon as there is a leader who can.
func createOther(t *testing.T, client *Client) {
	t.Helper()
	testenv.Eventually(t, "a stream", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := client.js.CreateStream(ctx, jetstream.StreamConfig{Name: "OTHER", Subjects: []string{"other.>"}, MaxBytes: 1 << 20})
		return err == nil
	})
	// The stream's leader answers the creation, and the meta leader lists the names. It can apply the creation a moment later.
	testenv.Eventually(t, "the stream in the list of names", func() bool {
		names, _ := client.Takers(t.Context(), "other.>")
		return len(names) > 0
	})
}

func requireRefusal(t *testing.T, err error, want string) {
	t.Helper()
	if !errors.Is(err, ErrStream) || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want ErrStream with %s", err, want)
	}
}

// An account can have limits for each number of replicas, and none for the others.
func TestCreateWithoutTier(t *testing.T) {
	t.Parallel()
	o := newOperator(t, jwt.OperatorLimits{JetStreamTieredLimits: jwt.JetStreamTieredLimits{"R3": {DiskStorage: -1, Streams: -1, Consumer: -1}}})
	client := connectTo(t, Config{Servers: []string{o.serve().URL()}, Auth: Auth{Creds: o.creds("relay.creds")}})
	want := owner
	want.Create = true
	requireRefusal(t, client.TryCreate(t.Context(), want), "OUTBOX_STREAM_REPLICAS")
	_, err := client.OpenStream(t.Context(), want)
	requireRefusal(t, err, "OUTBOX_STREAM_REPLICAS")
}
