package e2e

import (
	"encoding/json"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/ops"
	"outbox-relay/internal/test/testenv"
)

// pageTrouble is the part of /api/status from which the page makes its headline and advice.
type pageTrouble struct {
	Unreachable string
	Problems    []ops.Problem
}

// awaitPageRemedy waits until the gravest problem has a remedy with these words.
func (b *bundle) awaitPageRemedy(words string) (page pageTrouble) {
	b.Helper()
	testenv.Eventually(b, "the remedy "+words, func() bool {
		b.must(json.Unmarshal([]byte(b.fetchBody("/api/status")), &page))
		return len(page.Problems) > 0 && strings.Contains(page.Problems[0].Remedy, words)
	})
	return page
}

var outageWords = regexp.MustCompile(`(?i)is running and|unreachable|can't reach|refused TLS`)

func TestRefusedLoginAtNATSIsNoOutage(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "own")
	testenv.OneVersion(t)
	t.Parallel()
	for _, mode := range []string{"own", "any"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			b := setupFresh(t)
			b.serveMetrics()
			if mode == "any" {
				b.useAnyStream(jetstream.StreamConfig{})
			}
			r := b.streaming()
			b.nats.Stop()
			ids := b.insert(1)
			if page := b.awaitPageRemedy("check that NATS is running"); page.Unreachable != "nats" {
				t.Errorf("during an outage, the page has %+v", page)
			}
			if body := b.fetchBody("/readyz?verbose"); strings.Contains(body, "streaming") {
				t.Errorf("/readyz has the word for which scripts wait: %s", body)
			}
			b.requireReady(b.env["OUTBOX_HTTP_ADDR"], http.StatusServiceUnavailable, "blocked: ")

			setPassword := func(password string) func(*server.Options) {
				return func(o *server.Options) {
					user := testenv.RelayUser(t)
					user.Password = password
					o.Users = []*server.User{user, {Username: "anybody", Password: "anybody"}}
				}
			}
			b.nats.RestartWith(setPassword("changed"))
			page := b.awaitPageRemedy("OUTBOX_NATS_PASSWORD")
			for _, text := range []string{page.Unreachable + page.Problems[0].What, b.runToEnd(0, "status"), b.runToEnd(1, "doctor"), b.fetchBody("/readyz")} {
				if !strings.Contains(strings.ToLower(text), "authorization") || outageWords.MatchString(text) || page.Unreachable != "" {
					t.Errorf("a refused login is described as: %s", text)
				}
			}
			b.nats.RestartWith(setPassword(testenv.RelayName))
			b.requireStatus("published", ids)
			r.WaitLog("publishing resumed")
		})
	}
}

func TestRefusedLoginAtPostgresComesFirst(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupAlone(t, nil)
	b.exec(`create role by_password login password 'right'; create role by_kerberos login; create role rejected login`)
	rules := "host all by_password all scram-sha-256\nhost all by_kerberos all gss\nhost all rejected all reject\nhost all all all trust\n"
	b.must(os.WriteFile(b.text(`show hba_file`), []byte(rules), 0o600))
	causes := map[string]string{
		"by_password": "FATAL: password authentication failed",
		"by_kerberos": "it asks for a login method that the relay doesn't support",
		"rejected":    "FATAL: pg_hba.conf rejects connection",
	}
	if b.count(`select count(*) from pg_hba_file_rules where error is not null`) > 0 { // this server was built without GSSAPI
		b.must(os.WriteFile(b.text(`show hba_file`), []byte(strings.Replace(rules, " gss", " trust", 1)), 0o600))
		delete(causes, "by_kerberos")
	}
	loaded := b.text(`select pg_conf_load_time()::text`)
	b.exec(`select pg_reload_conf()`)
	testenv.Eventually(t, "the rules", func() bool { return b.text(`select pg_conf_load_time()::text`) != loaded })

	for role, cause := range causes {
		login := b.address(func(u *url.URL, query url.Values) {
			u.User = url.UserPassword(role, "wrong")
			query.Del("sslmode") // the default tries TLS first
		})
		for _, command := range []string{"run", "dev", "status", "migrate", "doctor"} {
			said := strings.Join(strings.Fields(guest{bundle: b}.expect(1, "pg_hba.conf", command, login)), " ")
			if !strings.Contains(said, "connect to Postgres: "+cause) || outageWords.MatchString(said) {
				t.Errorf("%s as %s says: %s", command, role, said)
			}
		}
	}
}

func TestEndOfEachOutageIsLogged(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	r := b.streaming()
	for outage := 1; outage <= 2; outage++ {
		awaitLine := func(message string) {
			testenv.Eventually(t, message, func() bool { return strings.Count(r.Logs(), message) >= outage })
		}
		b.nats.Stop()
		ids := b.insert(1)
		awaitLine("connection to NATS lost\" error")
		b.nats.Restart()
		b.requireStatus("published", ids)
		if ends := strings.Count(r.Logs(), "connected to NATS again"); ends != outage {
			t.Errorf("after outage %d, the log has %d ends", outage, ends)
		}
		awaitLine("publishing resumed")
	}
	if line := regexp.MustCompile(`publishing resumed.*`).FindString(r.Logs()); strings.Contains(line, "count=") {
		t.Errorf("the log counts how often it has looked at a state: %s", line)
	}
}
