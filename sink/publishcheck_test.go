package sink

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/sink/streamview"
)

// Checking the permission to publish must not deliver any message to subscribers.
//
// The test runs on the oldest and the newest supported nats-server. The expected results differ because only the newest has
// message tracing. To use tracing, the user also needs permission for the trace report.
func TestPublishCheckReachesNoSubscriber(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	const (
		allowed   = "allowed"
		denied    = "denied"
		unchecked = "unchecked"
	)
	users := map[string]struct{ publish, oldest, newest string }{
		"all":          {`allow: [">"]`, allowed, allowed},
		"listed":       {`allow: ["$SYS.>", "events.a.b", "events.a.c"]`, allowed, allowed},
		"one_unlisted": {`allow: ["$SYS.>", "events.a.b"]`, denied, denied},
		"one_denied":   {`deny: ["events.a.c"]`, denied, denied},
		"other_denied": {`deny: ["events.z.*"]`, allowed, allowed},
		"traced":       {`deny: ["$SYS.>"]`, unchecked, allowed},
		"trace_denied": {`deny: ["$SYS.>", "events.a.*"]`, unchecked, denied},
		"no_report":    {`allow: ["events.>"]`, unchecked, unchecked},
	}
	var config strings.Builder
	for name, user := range users {
		fmt.Fprintf(&config, "{user: %s, password: x, permissions: {publish: {%s}}}\n", name, user.publish)
	}
	readRows := func() []streamview.RowSubject {
		return []streamview.RowSubject{{Subject: "events.a.b", Shape: "events.a.*"}, {Subject: "events.a.c", Shape: "events.a.*"}}
	}
	for _, version := range testenv.NATSVersions() {
		node := testenv.ConfiguredNATS(t, testenv.NATSBinary(t, version), 1, "no_auth_user: all\nauthorization: {users: [\n"+config.String()+"]}\n")[0]
		subscriber, err := nats.Connect(node.URL())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(subscriber.Close)
		heard := make(chan *nats.Msg, 100)
		_, err = subscriber.ChanSubscribe("events.>", heard)
		if err := errors.Join(err, subscriber.Flush()); err != nil {
			t.Fatal(err)
		}
		for name, user := range users {
			client := connectTo(t, Config{Servers: []string{node.URL()}, Auth: Auth{User: name, Password: func() (string, error) { return "x", nil }}})
			_, err := client.View().CheckPublish(t.Context(), []string{"events.*.*"}, readRows)
			is := map[string]bool{allowed: err == nil, denied: errors.As(err, new(*streamview.Denial)), unchecked: errors.Is(err, streamview.ErrUnchecked)}
			want := user.oldest
			if version == "" {
				want = user.newest
			}
			if !is[want] {
				t.Errorf("%s on %s: got %v, want %s", name, client.Server().Version, err, want)
			}
		}
		if err := subscriber.Flush(); err != nil || len(heard) > 0 {
			t.Errorf("on %s, the subscriber got %d messages: %v", subscriber.ConnectedServerVersion(), len(heard), err)
		}
	}
}
