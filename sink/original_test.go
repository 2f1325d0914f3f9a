package sink

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/sink/route"
	"outbox-relay/sink/streamview"
)

// answerAs lets the client answer copies until the test ends.
func answerAs(t *testing.T, client *Client, identity Identity) {
	t.Helper()
	stop, err := client.AnswerCopies(identity, func() bool { return true })
	if err == nil {
		err = client.nc.Flush()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(stop)
}

func requireOriginal(t *testing.T, client *Client, identity Identity, want bool) {
	t.Helper()
	if got, err := client.FindOriginal(t.Context(), identity); got != want || err != nil {
		t.Errorf("%+v finds an original: %t, %v; want %t", identity, got, err, want)
	}
}

func TestOnlyTheSameOutboxOnAnotherServerIsAnOriginal(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for name, c := range map[string]struct {
		running, asking Identity
		want            bool
	}{
		"copy":                      {Identity{"a", "shop"}, Identity{"b", "shop"}, true},
		"same server":               {Identity{"a", "shop"}, Identity{"a", "shop"}, false},
		"other outbox":              {Identity{"a", "shop"}, Identity{"b", "billing"}, false},
		"original without identity": {Identity{"a", ""}, Identity{"b", "shop"}, true},
		"both without identity":     {Identity{"a", ""}, Identity{"b", ""}, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			config := Config{Servers: []string{testenv.NATS(t, testenv.NATSOptions{}).URL()}, Stream: defaultStream}
			running, _ := connectWithLog(t, config)
			asking, _ := connectWithLog(t, config)
			answerAs(t, running, c.running)
			requireOriginal(t, asking, c.asking, c.want)
		})
	}
}

// Either request carries the signals. A user who may make neither isn't kept waiting.
func TestOriginalIsFoundWithEitherPermission(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	const names = "$JS.API.STREAM.NAMES"
	for _, denied := range [][]string{{streamview.UserInfoSubject}, {names}, {streamview.UserInfoSubject, names}} {
		t.Run(fmt.Sprint("without ", denied), func(t *testing.T) {
			t.Parallel()
			nats := testenv.NATS(t, testenv.NATSOptions{Edit: func(o *server.Options) {
				o.Users = []*server.User{{Username: "relay", Permissions: &server.Permissions{Publish: &server.SubjectPermission{Deny: denied}}}}
				o.NoAuthUser = "relay"
			}})
			config := Config{Servers: []string{nats.URL()}, Stream: StreamConfig{Name: route.AnyStream}}
			running, _ := connectWithLog(t, config)
			asking, log := connectWithLog(t, config)
			answerAs(t, running, Identity{Server: "a"})
			isRunning, err := asking.FindOriginal(t.Context(), Identity{Server: "b"})
			if canAsk := len(denied) == 1; isRunning != canAsk || (err == nil) != canAsk {
				t.Errorf("got %t, %v", isRunning, err)
			}
			if _, err := asking.FindOriginal(t.Context(), Identity{Server: "a"}); (err != nil) != slices.Contains(denied, names) {
				t.Errorf("without an original, the error is %v", err)
			}
			if log.has("denies a permission") {
				t.Error("the log reports an optional permission")
			}
		})
	}
}

// The relays are on each pair of servers, and on leaf nodes. So in most pairs, a third server answers for JetStream.
func TestOriginalIsFoundAcrossACluster(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, testenv.OldestNATS)
	t.Parallel()
	for _, version := range []string{testenv.OldestNATS, "v2.11.17", ""} {
		t.Run(cmp.Or(version, "current"), func(t *testing.T) {
			t.Parallel()
			urls := startClusterWithLeaves(t, testenv.NATSBinary(t, version))
			for _, stream := range []StreamConfig{{Name: "READY"}, {Name: "SINGLE"}, {Name: route.AnyStream}} {
				var clients []*Client
				for _, url := range urls {
					client, _ := connectWithLog(t, Config{Servers: []string{url}, Domain: "hub", Stream: stream})
					clients = append(clients, client)
				}
				for i, running := range clients {
					outbox := fmt.Sprint("outbox", i)
					answerAs(t, running, Identity{"original", outbox})
					for j, asking := range clients {
						requireOriginal(t, asking, Identity{fmt.Sprint("copy", j), outbox}, true)
					}
				}
			}
		})
	}
}

// startClusterWithLeaves returns the URLs of three servers of the domain hub, and of two leaf nodes on different ones. The streams
// READY and SINGLE have three replicas and one.
func startClusterWithLeaves(t *testing.T, binary string) (urls []string) {
	t.Helper()
	// Each server chooses its port for leaf nodes. Giving it one would take a restart, in the middle of the first election.
	const config = `jetstream: {domain: hub, store_dir: "` + testenv.StoreDir + `"}
leafnodes: {listen: "127.0.0.1:-1", no_advertise: true}
` + testenv.NoRoutePool
	listening := regexp.MustCompile(`Listening for leafnode connections on (\S+)\n`)
	var leaves []string
	for i, node := range testenv.ConfiguredNATS(t, binary, 3, config) {
		urls = append(urls, node.URL())
		if i == 0 {
			continue
		}
		testenv.Eventually(t, "the port for leaf nodes", func() bool { return listening.MatchString(node.Logs()) })
		address := listening.FindStringSubmatch(node.Logs())[1]
		remote := fmt.Sprintf("leafnodes: {reconnect: \"200ms\", remotes: [{url: \"nats://%s\"}]}\n", address)
		leaves = append(leaves, testenv.NATS(t, testenv.NATSOptions{NoJetStream: true, Edit: func(o *server.Options) {
			if err := o.ProcessConfigString(fmt.Sprintf("server_name: leaf%d\n%s", i, remote)); err != nil {
				t.Fatal(err)
			}
		}}).URL())
	}
	for _, url := range leaves {
		client, _ := connectWithLog(t, Config{Servers: []string{url}, Domain: "hub"})
		awaitPlacement(t, client, 3)
		testenv.Eventually(t, "a stream with one replica", func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, err := client.js.CreateStream(ctx, jetstream.StreamConfig{Name: "SINGLE"})
			return err == nil
		})
	}
	return append(urls, leaves...)
}
