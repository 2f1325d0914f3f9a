package cli

import (
	"context"
	"errors"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/config"
	"outbox-relay/internal/test/testenv"
)

// pollerCase describes the rows and messages that a poller has left, and what init must say of them.
type pollerCase struct {
	sql     string                   // This statement changes polledTable.
	sent    string                   // This query selects the subject, body and headers of the poller's messages.
	filter  string                   // If this is set, stream SHOP has a consumer with this filter.
	streams []jetstream.StreamConfig // If this is nil, NATS has stream SHOP with shop.>.
	given   []string                 // The user has set these variables, which are written without OUTBOX_.

	asks        string // init must fail and ask for this variable. If this is empty, it must succeed.
	verdict     string // An empty verdict isn't checked.
	want, never string // The output must have, or must not have, these parts, which are separated by |.
}

const (
	same       = "Verdict: consumers get the same"
	noticed    = "Verdict: consumers will notice"
	uncompared = "Verdict: init couldn't compare"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// runPollerCases runs the cases one after another, since they share a database, a NATS server and the environment.
func runPollerCases(t *testing.T, cases map[string]pollerCase) {
	testenv.OneVersion(t)
	url := testenv.Database(t, testenv.Postgres(t))
	owner, err := pgx.Connect(t.Context(), url)
	must(t, err)
	defer owner.Close(context.Background())
	server := testenv.NATS(t, testenv.NATSOptions{})
	nc, err := nats.Connect(server.URL())
	must(t, err)
	t.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	must(t, err)
	t.Setenv("OUTBOX_POSTGRES_URL", url)
	t.Setenv("OUTBOX_NATS_URL", server.URL())
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			_, err := owner.Exec(t.Context(), `drop schema public cascade; create schema public; `+polledTable+c.sql)
			must(t, err)
			c.createStreams(t, js)
			c.publishMessages(t, owner, js)
			forbidWrites(t, nc)
			c.check(t)
		})
	}
}

func (c pollerCase) createStreams(t *testing.T, js jetstream.JetStream) {
	if c.streams == nil {
		c.streams = []jetstream.StreamConfig{{Name: "SHOP", Subjects: []string{"shop.>"}}}
	}
	for _, stream := range c.streams {
		_, err := js.CreateStream(t.Context(), stream)
		must(t, err)
		t.Cleanup(func() { must(t, js.DeleteStream(context.Background(), stream.Name)) })
	}
	if c.filter != "" {
		_, err := js.CreateConsumer(t.Context(), "SHOP", jetstream.ConsumerConfig{Durable: "c", FilterSubject: c.filter})
		must(t, err)
	}
}

func (c pollerCase) publishMessages(t *testing.T, conn *pgx.Conn, js jetstream.JetStream) {
	if c.sent == "" {
		return
	}
	var subject, body string
	var headers map[string]string
	rows, _ := conn.Query(t.Context(), c.sent)
	_, err := pgx.ForEachRow(rows, []any{&subject, &body, &headers}, func() error {
		m := &nats.Msg{Subject: subject, Data: []byte(body), Header: nats.Header{}}
		for name, value := range headers {
			m.Header.Set(name, value)
		}
		_, err := js.PublishMsg(t.Context(), m)
		return err
	})
	must(t, err)
}

var readingSubjects = regexp.MustCompile(`^(_INBOX|\$SYS\.|\$JS\.EVENT\.|\$JS\.API\.(STREAM\.(NAMES|INFO|MSG\.GET)|CONSUMER\.LIST))`)

// forbidWrites fails the test if any client does more than read from NATS during the rest of the test.
func forbidWrites(t *testing.T, nc *nats.Conn) {
	messages := make(chan *nats.Msg, 4096)
	subscription, err := nc.ChanSubscribe(">", messages)
	must(t, errors.Join(err, nc.Flush()))
	t.Cleanup(func() {
		must(t, errors.Join(nc.Flush(), subscription.Unsubscribe()))
		for len(messages) > 0 {
			if m := <-messages; !readingSubjects.MatchString(m.Subject) {
				t.Errorf("a message was published on %s", m.Subject)
			}
		}
	})
}

// runInit runs the command in this process, and returns its exit code and both of its outputs.
func (c pollerCase) runInit(t *testing.T) (code int, said string) {
	// The command sets the variables that it proposes. After t.Setenv, the test's end restores them.
	for _, v := range config.Variables() {
		if _, isSet := os.LookupEnv(v.Name); !isSet {
			t.Setenv(v.Name, "")
			must(t, os.Unsetenv(v.Name))
		}
	}
	t.Setenv("OUTBOX_TABLE", "box")
	for _, assignment := range c.given {
		name, value, _ := strings.Cut(assignment, "=")
		t.Setenv("OUTBOX_"+name, value)
	}
	var stdout, stderr strings.Builder
	code = runCommandLine(Build{}, []string{"init", "--yes"}, streams{strings.NewReader(""), &stdout, &stderr})
	return code, stdout.String() + stderr.String()
}

func (c pollerCase) check(t *testing.T) {
	wantCode := 0
	wanted := append(strings.Split(c.want, "|"), c.verdict)
	if c.asks != "" {
		wantCode = 1
		wanted = append(wanted, "Set "+c.asks)
	}
	code, said := c.runInit(t)
	if code != wantCode {
		t.Fatalf("exit code %d, want %d:\n%s", code, wantCode, said)
	}
	for _, want := range wanted {
		if !strings.Contains(said, want) {
			t.Errorf("init doesn't say %q:\n%s", want, said)
		}
	}
	for never := range strings.SplitSeq(c.never, "|") {
		if never != "" && strings.Contains(said, never) {
			t.Errorf("init says %q:\n%s", never, said)
		}
	}
	if _, end, _ := strings.Cut(said, "Verdict: "); code == 0 && (!strings.Contains(end, "\nNext") || strings.Contains(end, "Warning")) {
		t.Errorf("init doesn't end with a verdict and the next step:\n%s", said)
	}
}
