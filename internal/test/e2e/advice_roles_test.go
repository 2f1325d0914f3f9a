package e2e

import (
	"encoding/json"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
)

// requireRoleIsNamed checks that advice either works with the relay's variables, or says who must run it.
func requireRoleIsNamed(t testing.TB, advice ...string) {
	t.Helper()
	whole := strings.Join(advice, "\n")
	if missing := testenv.FindUnnamedRole(whole); missing != "" {
		t.Errorf("%s: %s", missing, whole)
	}
}

// setupAsInTheManual follows the first start in docs/deploy.md. The bundle's variables are the relay's, and asOwner is the change
// for the database's owner, who is no superuser.
func setupAsInTheManual(t *testing.T) (g guest, asOwner string) {
	t.Helper()
	cluster := testenv.Postgres(t)
	g = guest{bundle: setupDatabase(t, cluster, testenv.Database(t, cluster), testenv.NATSOptions{})}
	g.role = g.slot()
	owner := g.role + "_owner"
	g.exec(`create role ` + g.role + ` login replication; create role ` + owner + ` login`)
	g.exec(`alter database ` + postgres.Quote(g.database()) + ` owner to ` + owner)
	connectAs := func(role string) string {
		return g.address(func(u *url.URL, _ url.Values) { u.User = url.User(role) })
	}
	g.env = g.with(connectAs(g.role))
	g.expect(0, "", "migrate --grant-relay "+g.role, connectAs(owner))
	return g, connectAs(owner)
}

// parkOne returns the id of a parked row whose cause is already fixed.
func (b *bundle) parkOne() string {
	b.Helper()
	id := b.traced(`{"bad name": "x"}`, "x")
	b.requireStatus("failed", []string{id})
	b.exec(`update events set headers = null where id = $1`, id)
	return id
}

// testenv.FindUnnamedRole judges all advice by a list of commands. This test compares that list with the servers.
func TestRolesOfTheManualCanFollowTheAdvice(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	g, asOwner := setupAsInTheManual(t)
	relay := g.startCommand()
	relay.WaitLog("msg=streaming")
	ids := g.insert(2)
	g.requireStatus("published", ids)
	stream, err := g.js.Stream(t.Context(), "EVENTS")
	g.must(err)
	g.must(stream.DeleteMsg(t.Context(), 2))
	parked := g.parkOne()

	advised := regexp.MustCompile("`outbox-relay (retry --all)`").FindStringSubmatch(g.expect(0, "owner", "status"))
	if advised == nil {
		t.Fatal("status advises no retry")
	}
	for _, command := range []string{advised[1], "verify --repair --yes", "replay --yes --id " + ids[0]} {
		if testenv.FindUnnamedRole("outbox-relay "+command) == "" {
			t.Errorf("%s is taken for a command that the relay's role can run", command)
		}
		g.expect(1, "run this command as the table's owner", command)
		g.expect(0, "", command, asOwner)
	}
	g.requireStatus("published", []string{parked})
	for _, command := range []string{"status", "doctor", "wait", "show " + parked, "verify --accept-gaps --yes", "verify"} {
		g.expect(0, "", command)
	}

	requireLeaves(t, relay)
	g.awaitFreeSlot()
	g.expect(0, "", "park "+g.insert(1)[0])
	g.expect(0, "Done.", "adopt --start-over --yes")
}

func TestPageOffersRetryOnlyIfItsRoleMayRetry(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	g, asOwner := setupAsInTheManual(t)
	g.serveMetrics()
	g.env["OUTBOX_HTTP_TOKEN"] = strings.Repeat("token", 4)
	g.startCommand().WaitLog("msg=streaming")
	awaitOffer := func(want bool) {
		testenv.Eventually(t, "can_retry to follow the privileges", func() bool {
			var page struct {
				CanRetry bool `json:"can_retry"`
				HasToken bool `json:"has_token"`
			}
			g.must(json.Unmarshal([]byte(g.fetchBody("/api/status")), &page))
			return page.HasToken && page.CanRetry == want
		})
	}
	awaitOffer(false)
	g.expect(0, "", "migrate --grant-relay "+g.role, asOwner, "RETRY_ATTEMPTS=1")
	awaitOffer(true)
}

func TestWaitMentionsNoPollerOfTheBuiltInTable(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	b.streaming()
	b.parkOne()
	if said := b.runToEnd(0, "wait"); !strings.Contains(said, "1 row is parked") || strings.Contains(said, "poller") {
		t.Errorf("wait says: %s", said)
	}
}
