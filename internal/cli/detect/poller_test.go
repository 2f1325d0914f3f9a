package detect

import (
	"context"
	"errors"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/config"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/replication"
	"outbox-relay/sink"
)

// pollerCase describes the rows and messages that a poller has left, and the expected proposal and comparison.
type pollerCase struct {
	sql     string                   // This statement changes polledTable.
	sent    string                   // This query selects the subject, body and headers of the poller's messages.
	filter  string                   // If this is set, stream SHOP has a consumer with this filter.
	streams []jetstream.StreamConfig // If this is nil, NATS has stream SHOP with shop.>.
	given   []string                 // The user has set these variables, which are written without OUTBOX_.

	asks        string  // The question for this variable stays open. If this is empty, none does.
	verdict     verdict // An empty verdict isn't checked.
	want, never string  // The texts for the user must have, or must not have, these parts, which are separated by |.
}

// verdict is the conclusion that init draws from a Comparison.
type verdict string

const (
	same       verdict = "same"
	noticed    verdict = "noticed"
	uncompared verdict = "uncompared"
)

func verdictOf(c Comparison) verdict {
	switch {
	case len(c.Differences) > 0:
		return noticed
	case c.Pairs > 0:
		return same
	}
	return uncompared
}

// environmentUser answers like `init --yes`.
type environmentUser struct{}

func (environmentUser) Given(variable string) string { return os.Getenv(variable) }

func (environmentUser) Ask(q Question) string { return q.Safe }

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
	owner := connect(t, url)
	server := testenv.NATS(t, testenv.NATSOptions{})
	nc, err := nats.Connect(server.URL())
	must(t, err)
	t.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	must(t, err)
	t.Setenv("OUTBOX_POSTGRES_URL", url)
	t.Setenv(natsVariable, server.URL())
	t.Setenv(TableVariable, "box")
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			_, err := owner.Exec(t.Context(), `drop schema public cascade; create schema public; `+polledTable+c.sql)
			must(t, err)
			c.createStreams(t, js)
			c.publishMessages(t, owner, js)
			forbidWrites(t, nc)
			c.check(t, connect(t, url+"&jit=off&default_transaction_read_only=on"))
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

func (c pollerCase) check(t *testing.T, conn *pgx.Conn) {
	for _, assignment := range c.given {
		name, value, _ := strings.Cut(assignment, "=")
		t.Setenv("OUTBOX_"+name, value)
	}
	must(t, postgres.ApplyOutputSettings(t.Context(), conn))
	proposal, err := Propose(t.Context(), conn, environmentUser{})
	must(t, err)
	var open []string
	for _, q := range proposal.Open {
		open = append(open, q.Variable)
	}
	if strings.Join(open, " ") != c.asks {
		t.Fatalf("the open questions are %+v, want %q", proposal.Open, c.asks)
	}
	var comparison Comparison
	if len(open) == 0 {
		comparison = proposal.Compare(previewRows(t, conn, proposal))
	}
	said := joinTexts(t, proposal, comparison)
	if got := verdictOf(comparison); c.verdict != "" && got != c.verdict {
		t.Errorf("the verdict is %s, want %s:\n%s", got, c.verdict, said)
	}
	for want := range strings.SplitSeq(c.want, "|") {
		if !strings.Contains(said, want) {
			t.Errorf("the texts lack %q:\n%s", want, said)
		}
	}
	for never := range strings.SplitSeq(c.never, "|") {
		if never != "" && strings.Contains(said, never) {
			t.Errorf("the texts have %q:\n%s", never, said)
		}
	}
}

// previewRows requires that the relay accepts the proposed variables, and returns its messages for Compare.
func previewRows(t *testing.T, conn *pgx.Conn, proposal Proposal) map[string]string {
	for _, s := range proposal.Settings {
		t.Setenv(s.Variable, s.Value)
	}
	cfg, err := config.Load(false)
	must(t, err)
	table := cfg.Relay.Table.Exact()[0]
	sample, err := table.Sample(t.Context(), conn)
	must(t, err)
	table.OwnSchema = "" // Only migrate creates that schema.
	layout, err := table.ReadLayout(t.Context(), conn)
	must(t, err)
	table = table.As(layout)
	must(t, inspect.CheckMarkerValues(t.Context(), conn, table))
	rows, err := table.Rows(t.Context(), conn, proposal.ComparedIDs())
	must(t, err)
	message := cfg.Relay.Sink(replication.System{Database: conn.Config().Database, Timeline: 1}).Message
	message.Columns = sample.Columns
	previews := map[string]string{}
	for id, row := range rows {
		text, rejection := sink.Preview(message, &row.Event)
		if rejection != nil {
			text = "It would be parked: " + rejection.Error()
		}
		previews[id] = text
	}
	return previews
}

// joinTexts returns all texts of the proposal and the comparison that init can print, each on a new line.
func joinTexts(t *testing.T, p Proposal, c Comparison) string {
	lines := slices.Concat(p.Backlog, []string{c.Example.Stream, c.Example.Poller, c.Example.Relay, c.Obstacle, c.Remedy})
	for _, s := range p.Settings {
		value, err := quote.EnvValue(s.Value)
		must(t, err)
		lines = append(lines, s.Variable+"="+value, s.Reason)
	}
	for _, use := range p.Columns {
		lines = append(lines, use.Column, use.Role, use.Reason)
	}
	for _, warning := range p.Warnings {
		lines = append(lines, "Warning: "+warning)
	}
	for _, advice := range append([]Advice{p.Handover}, c.Differences...) {
		lines = append(lines, advice.What)
		lines = append(lines, advice.Steps...)
	}
	return strings.Join(lines, "\n")
}
