package sink

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"

	"outbox-relay/internal/test/testenv"
)

// operator has one account; a server trusts it by its key.
type operator struct {
	testing.TB
	*testenv.Operator
	account *testenv.Account
	dir     string
}

func newOperator(t *testing.T, limits jwt.OperatorLimits) *operator {
	t.Helper()
	o := testenv.NewOperator(t)
	return &operator{t, o, o.NewAccount(limits), t.TempDir()}
}

func (o *operator) must(err error) {
	o.Helper()
	if err != nil {
		o.Fatal(err)
	}
}

// serve starts a server that knows the operator's account.
func (o *operator) serve() *testenv.NATSServer {
	o.Helper()
	return testenv.NATS(o, testenv.NATSOptions{Edit: o.Trust})
}

// unlimited is an account that may use all of JetStream.
var unlimited = jwt.OperatorLimits{JetStreamLimits: jwt.JetStreamLimits{MemoryStorage: -1, DiskStorage: -1, Streams: -1, Consumer: -1}}

// creds writes the credentials file of a new user.
func (o *operator) creds(name string, edits ...func(*jwt.UserClaims)) (path string) {
	o.Helper()
	path = filepath.Join(o.dir, name)
	o.account.Creds(path, edits...)
	return path
}

// With JWTs, the server knows operator and account only; the relay brings its
// user's. Who is of another operator, or expired, or has no file is refused.
func TestCredentialsFile(t *testing.T) {
	t.Parallel()
	o := newOperator(t, unlimited)
	nats := o.serve()
	config := Config{Servers: []string{nats.URL()}, InboxPrefix: "_INBOX_outbox"}
	for _, path := range []string{
		newOperator(t, unlimited).creds("other.creds"),
		o.creds("expired.creds", func(claims *jwt.UserClaims) { claims.Expires = time.Now().Add(-time.Hour).Unix() }),
	} {
		config.Auth = Auth{Creds: path}
		requireRefused(t, config)
	}

	path := o.creds("relay.creds")
	config.Auth = Auth{Creds: path}
	client := connectTo(t, config)
	stream := StreamConfig{Name: "EVENTS", Create: true, Subjects: "events.*.*"}
	if _, err := client.OpenStream(t.Context(), stream); err != nil {
		t.Fatal(err)
	}
	first, err := os.ReadFile(path)
	o.must(err)
	o.creds("relay.creds") // another user
	nats.Restart()
	testenv.Eventually(t, "a connection with the new file", func() bool { return client.Reconnects() == 1 && client.Connected() })
	second, err := os.ReadFile(path)
	o.must(err)
	if string(first) == string(second) {
		t.Fatal("the file was not rotated")
	}
	if _, err := client.OpenStream(t.Context(), stream); err != nil {
		t.Fatal(err)
	}
}

func TestFaultyCredentialsFile(t *testing.T) {
	t.Parallel()
	o := newOperator(t, unlimited)
	whole, err := os.ReadFile(o.creds("relay.creds"))
	o.must(err)
	_, seedOnly, _ := strings.Cut(string(whole), "------END NATS USER JWT------")
	jwtOnly, _, _ := strings.Cut(string(whole), "-----BEGIN USER NKEY SEED-----")
	url := o.serve().URL()
	for want, text := range map[string]string{"no JWT": seedOnly, "no user's seed": jwtOnly} {
		path := filepath.Join(o.dir, "faulty.creds")
		o.must(os.WriteFile(path, []byte(text), 0o600))
		requireFaultyCreds(t, url, path, want)
	}
	requireFaultyCreds(t, url, filepath.Join(o.dir, "none.creds"), "no such file")
}

func requireFaultyCreds(t *testing.T, url, path, want string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err := Connect(ctx, Config{Servers: []string{url}, Auth: Auth{Creds: path}}, slog.New(slog.DiscardHandler))
	if err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "OUTBOX_NATS_CREDS") {
		t.Errorf("got %v, want an error that names OUTBOX_NATS_CREDS and says %q", err, want)
	}
	if errors.Is(err, nats.ErrAuthorization) || err != nil && strings.Contains(err.Error(), "SU") {
		t.Errorf("the server was asked, or the seed is shown: %v", err)
	}
}
