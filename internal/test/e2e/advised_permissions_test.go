package e2e

import (
	"fmt"
	"regexp"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// formatUsers returns the configuration of an administrator, and of the user "shop" with these permissions.
func formatUsers(permissions string) string {
	return "no_auth_user: admin\nauthorization { users: [{user: admin, password: x}, {user: shop, password: x, permissions: " + permissions + "}] }\n"
}

// withShopUser replaces a server's users with those of formatUsers.
func withShopUser(t *testing.T, permissions string) func(*server.Options) {
	var parsed server.Options
	if err := parsed.ProcessConfigString(formatUsers(permissions)); err != nil {
		t.Fatalf("%s: %v", permissions, err)
	}
	return func(o *server.Options) {
		o.NoAuthUser = parsed.NoAuthUser
		o.Users = parsed.Users
	}
}

var advisedPermissions = regexp.MustCompile(`\{ publish: .* \} \}`)

func (b *bundle) findAdvisedPermissions() string {
	b.Helper()
	diagnosis := b.readDiagnosis()
	for _, c := range diagnosis.Checks {
		if permissions := advisedPermissions.FindString(c.Found + c.Remedy); permissions != "" {
			return permissions
		}
	}
	b.Fatalf("doctor advises no permissions: %+v", diagnosis.Checks)
	return ""
}

// The permissions of doctor's first run are enough, when pasted into the server's configuration.
func TestAdvisedPermissionsWork(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	for _, c := range []struct{ mode, server, domain string }{{"any", "hub", ""}, {"any", "leaf", "hub"}, {"own", "hub", "hub"}, {"own", "leaf", "hub"}} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			t.Parallel()
			configure := newConfigurator(t)
			users := formatUsers(`{publish: "other"}`)
			b := setupFreshOn(t, testenv.Postgres(t), testenv.NATSOptions{Edit: configure("hub", users+hubConfig)})
			entry := b.nats
			if c.server == "leaf" {
				entry = testenv.NATS(t, testenv.NATSOptions{NoJetStream: true, Edit: configure("leaf", users+leafConfig)})
				testenv.Eventually(t, "the leaf node", func() bool { return b.nats.Server().NumLeafNodes() == 1 })
			}
			if c.mode == "any" {
				b.useAnyStream(jetstream.StreamConfig{})
			}
			b.env = b.with("NATS_URL="+entry.URL(), "NATS_DOMAIN="+c.domain, "NATS_USER=shop", "NATS_PASSWORD=x")

			entry.Reload(withShopUser(t, b.findAdvisedPermissions()))
			r := b.streaming()
			b.requireStatus("published", b.insert(1))
			for _, check := range []string{"stream", "account", "may_publish"} {
				b.requirePassedCheck(check, "")
			}
			requireNotLogged(t, r, "Permissions Violation")
		})
	}
}

// Before the first start, only the rows lead to the streams.
func TestDoctorNamesAStreamThatItMayNotRead(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFreshOn(t, testenv.Postgres(t), testenv.NATSOptions{Edit: withShopUser(t, `{publish: {deny: "$JS.API.STREAM.INFO.BILLS"}}`)})
	b.env = b.with("NATS_USER=shop", "NATS_PASSWORD=x")
	b.useAnyStream(orderStream, billStream)
	b.insertOf("order")
	b.insertOf("bill")
	requireWords(t, b.runToEnd(0, "doctor"), "BILLS: its settings can't be read")
}
