package kubernetes

import (
	"context"
	"crypto/tls"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// TestKubernetes does what docs/kubernetes.md says, first with Helm, then without.
func TestKubernetes(t *testing.T) {
	testenv.Full(t)
	testenv.Program(t, "psql")
	testenv.Program(t, "jq")
	c := startCluster(t)
	t.Run("chart", func(t *testing.T) { c.within(t).testChart() })
	startNode(c)
	b := c.backends()
	t.Run("first production deployment", func(t *testing.T) {
		c := c.within(t)
		steps := testenv.Commands(c, "kubernetes.md", "With Helm")
		for _, step := range steps[:len(steps)-1] {
			t.Log(c.sh(b.places.Replace(step)))
			if !strings.Contains(step, "--replicas=0") {
				b.publishes(c)
			}
		}
		c.sh(strings.Join(testenv.Commands(c, "kubernetes.md", "Commands in Kubernetes"), "\n"))
		c.sh("kubectl wait --for=condition=complete --timeout=3m job/doctor job/retry")
		c.sh(`kubectl wait --for=jsonpath='{.status.expectedPods}'=2 --timeout=3m pdb/shop-outbox-relay`)
		t.Log(c.sh(b.places.Replace(steps[len(steps)-1]))) // removes the relay
		if n := b.count(c, `select count(*) from pg_replication_slots`); n != 0 {
			t.Errorf("%d slots are left", n)
		}
	})
	t.Run("manifests", func(t *testing.T) {
		c := c.within(t)
		c.sh("kubectl delete secret --all")
		role := regexp.MustCompile(`(?m)^psql .*\n`)
		c.sh(b.places.Replace(strings.ReplaceAll(role.ReplaceAllString(testenv.Commands(c, "kubernetes.md", "With Helm")[0], ""), "/files/", "/")))
		for _, step := range testenv.Commands(c, "kubernetes.md", "Without Helm") {
			t.Log(c.sh(b.places.Replace(step)))
		}
		b.publishes(c)
		c.sh(b.places.Replace("kubectl delete -f deploy/kubernetes/deployment.yaml; kubectl apply --server-side -f deploy/kubernetes/sidecar.yaml"))
		c.sh("kubectl rollout status deployment/shop --timeout=3m")
		b.publishes(c)
	})
}

// backends are a Postgres server with TLS and the database app, and a NATS server.
type backends struct {
	sql    *pgx.Conn         // a superuser's, in app
	nats   string            // URL
	places *strings.Replacer // puts them where the docs have theirs
}

func (c *cluster) backends() *backends {
	c.Helper()
	authority := testenv.NewAuthority(c)
	certificate := authority.Issue("server")
	postgres := testenv.OwnPostgres(c, nil)
	superuser := c.connect(postgres.URL("postgres"))
	for _, statement := range []string{`create role owner login password 'secret'`, `create role shop`, `create database app owner owner`} {
		_, err := superuser.Exec(c.Context(), statement)
		c.must(err)
	}
	authority.Secure(superuser, "server")
	admin, err := url.Parse(postgres.URL("app"))
	c.must(err)
	b := &backends{sql: c.connect(admin.String())}

	operator := testenv.NewOperator(c)
	account := operator.NewAccount(jwt.OperatorLimits{JetStreamLimits: jwt.JetStreamLimits{MemoryStorage: -1, DiskStorage: -1, Streams: -1, Consumer: -1}})
	account.Creds(c.path("nats.creds"))
	account.Creds(c.path("admin.creds"), func(u *jwt.UserClaims) { u.Permissions = jwt.Permissions{} })
	server := testenv.NATS(c, testenv.NATSOptions{Edit: func(o *server.Options) {
		operator.Trust(o)
		o.TLSConfig = &tls.Config{Certificates: []tls.Certificate{certificate}}
	}})
	b.nats = strings.Replace(server.URL(), "nats://127.0.0.1", "tls://localhost", 1)
	manifests, err := filepath.Glob(filepath.Join(project, "deploy", "kubernetes", "*.yaml"))
	c.must(err)
	for _, path := range manifests {
		text, err := os.ReadFile(path)
		c.must(err)
		c.write(filepath.Base(path), strings.ReplaceAll(string(text), `{name: OUTBOX_NATS_URL, value: "nats://nats:4222"}`, `{name: OUTBOX_NATS_URL, value: "`+b.nats+`"}
            - {name: OUTBOX_NATS_CREDS, value: /etc/outbox-relay/nats.creds}
            - {name: OUTBOX_NATS_CA, value: /etc/outbox-relay/ca.crt}`))
	}
	c.must(os.Symlink(authority.Path("ca.pem"), c.path("ca.crt")))
	b.places = strings.NewReplacer("postgres://admin@db/app", admin.String(), "@db/app", "@localhost:"+admin.Port()+"/app",
		"tls://nats:4222", b.nats,
		"--from-file=", "--from-file="+c.dir+"/", "values.yaml", c.path("values.yaml"), "deploy/kubernetes", c.dir)
	return b
}

// publishes inserts events, once the relay has made their table, and waits until each event is in the stream, once.
func (b *backends) publishes(c *cluster) {
	c.Helper()
	if b.count(c, `select count(*) from pg_class where oid = to_regclass('events')`) == 0 {
		return
	}
	_, err := b.sql.Exec(c.Context(), `insert into events (aggregate_type, event_type, payload) select 'order', 'placed', '{}' from generate_series(1, 10)`)
	c.must(err)
	testenv.Eventually(c, "all events are published", func() bool { return b.count(c, `select count(*) from events where status <> 'published'`) == 0 })
	conn, err := nats.Connect(b.nats, nats.UserCredentials(c.path("admin.creds")), nats.RootCAs(c.path("ca.crt")))
	c.must(err)
	defer conn.Close()
	js, err := jetstream.New(conn)
	c.must(err)
	stream, err := js.Stream(c.Context(), "EVENTS")
	c.must(err)
	if stored, events := stream.CachedInfo().State.Msgs, b.count(c, `select count(*) from events`); int(stored) != events {
		c.Fatalf("%d messages for %d events", stored, events)
	}
}

func (b *backends) count(c *cluster, query string) (n int) {
	c.Helper()
	c.must(b.sql.QueryRow(c.Context(), query).Scan(&n))
	return n
}

// connect returns a connection that ends with the test.
func (c *cluster) connect(url string) *pgx.Conn {
	c.Helper()
	conn, err := pgx.Connect(c.Context(), url)
	c.must(err)
	c.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}
