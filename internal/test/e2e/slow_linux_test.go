package e2e

import (
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"outbox-relay/internal/test/testenv"
)

// distant is a relay whose link to NATS takes 32 kbit/s.
func distant(t *testing.T, changes ...string) (*bundle, *testenv.Network, *testenv.Process) {
	t.Helper()
	network := testenv.NewNetwork(t, 1<<20)
	cluster := testenv.OwnPostgres(t, map[string]string{"unix_socket_directories": socketDir(t)})
	b := setupOn(t, cluster, testenv.NATSOptions{Edit: func(o *server.Options) { o.Host = "0.0.0.0" }})
	socket := b.address(func(u *url.URL, query url.Values) { // which is there in every network
		query.Set("host", b.text(`show unix_socket_directories`))
		query.Set("port", u.Port())
		u.Host = ""
	})
	env := b.asRelay(b.with(append(changes, socket, "NATS_URL="+strings.Replace(b.nats.URL(), "127.0.0.1", network.Host, 1))...))
	network.Throttle(t, "32kbit", "32kbit")
	program, args := network.Wrap(testenv.RelayBinary(t))
	r := testenv.StartBinary(t, program, env, args...)
	r.WaitLog("msg=streaming")
	return b, network, r
}

// A relay at the other end of a slow link publishes large events, too: it loses no connection and sends
// nothing twice.
func TestSlowLinkToNATS(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b, _, r := distant(t)
	ids := b.insert(3)
	ids = append(ids, b.insertRow(`null`, `to_jsonb(repeat('x', 60000))`))
	ids = append(ids, b.insert(3)...)
	b.requireStream(ids)
	b.requireStatus("published", ids)
	if code := r.Terminate(); code != 0 {
		t.Errorf("exit code %d", code)
	}
	for _, line := range []string{"connection to NATS lost", "publishing is interrupted"} {
		if strings.Contains(r.Logs(), line) {
			t.Errorf("the log says %q", line)
		}
	}
}

// A stop ends within the grace also while a large event is on its way for minutes. The next start publishes
// it, once.
func TestStopOnASlowLink(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b, network, r := distant(t, "SHUTDOWN_GRACE=1s")
	ids := b.insert(1)
	b.requireStream(ids)
	for range 4 {
		ids = append(ids, b.insertRow(`null`, `to_jsonb(repeat('x', 900000))`))
	}
	testenv.Eventually(t, "the walsender to be held up", func() bool {
		return b.count(`select count(*) from pg_stat_activity where backend_type = 'walsender' and wait_event in ('WalSenderWriteData', 'ClientWrite')`) == 1
	})
	began := time.Now()
	if code := r.Terminate(); code != 0 {
		t.Errorf("exit code %d", code)
	}
	if took := time.Since(began); took > 8*time.Second {
		t.Errorf("it took %s to stop, with a grace of 1 s", took)
	}
	network.Throttle(t, "1gbit", "1gbit")
	b.streaming()
	b.requireStream(ids)
}
