package e2e

import (
	"errors"
	"regexp"
	"strings"
	"testing"

	"github.com/creack/pty"
	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// polledTable has four published rows of two types.
const polledTable = `create table box (id serial primary key, event_type text not null, tenant text, payload jsonb, sent_at timestamptz);
	insert into box (event_type, tenant, payload, sent_at)
		select (array['order.placed', 'bill.paid'])[n % 2 + 1], 't' || n, jsonb_build_object('n', n), now() from generate_series(1, 4) n;`

// publishAsPoller publishes the subject, body and headers of each row of a query.
func (b *bundle) publishAsPoller(query string) {
	b.Helper()
	var subject, body string
	var headers map[string]string
	rows, _ := b.sql.Query(b.Context(), query)
	_, err := pgx.ForEachRow(rows, []any{&subject, &body, &headers}, func() error {
		m := &nats.Msg{Subject: subject, Data: []byte(body), Header: nats.Header{}}
		for name, value := range headers {
			m.Header.Set(name, value)
		}
		_, err := b.js.PublishMsg(b.Context(), m)
		return err
	})
	b.must(err)
}

// pollerCase is what a poller has left in polledTable and in NATS, and what init says of it.
// These cases run the binary. A case for a guess or a comparison belongs in internal/cli, where it is much quicker.
type pollerCase struct {
	sql, sent, filter string
	streams           []jetstream.StreamConfig // nil: SHOP with shop.>
	given             []string
	code              int
	want, never       string // parts of the output, with | between them
}

const (
	sentPlain         = `select 'shop.' || event_type, payload::text, null::json from box`
	verdictSame       = "Verdict: consumers get the same"
	verdictNoticed    = "Verdict: consumers will notice"
	verdictUncompared = "Verdict: init couldn't compare"
)

func runPollerCases(t *testing.T, cases map[string]pollerCase) {
	testenv.OneVersion(t)
	t.Parallel()
	for name, c := range cases {
		t.Run(name, c.run)
	}
}

func (c pollerCase) run(t *testing.T) {
	g := setupGuest(t, polledTable+c.sql)
	if c.streams == nil {
		c.streams = []jetstream.StreamConfig{{Name: "SHOP", Subjects: []string{"shop.>"}}}
	}
	for _, stream := range c.streams {
		g.declareStream(stream)
	}
	if c.filter != "" {
		_, err := g.js.CreateConsumer(t.Context(), "SHOP", jetstream.ConsumerConfig{Durable: "c", FilterSubject: c.filter})
		g.must(err)
	}
	if c.sent != "" {
		g.publishAsPoller(c.sent)
	}
	traffic := g.subscribeTo(">")
	said := g.expect(c.code, "", "init --yes", append(c.given, g.asOwner())...)
	requireWords(t, said, strings.Split(c.want, "|")...)
	for never := range strings.SplitSeq(c.never, "|") {
		if never != "" && strings.Contains(said, never) {
			t.Errorf("init says %q:\n%s", never, said)
		}
	}
	for _, subject := range traffic() {
		if !readingSubjects.MatchString(subject) {
			t.Errorf("init has published on %s", subject)
		}
	}
	if _, end, _ := strings.Cut(said, "Verdict: "); c.code == 0 && (!strings.Contains(end, "\nNext") || strings.Contains(end, "Warning")) {
		t.Errorf("init doesn't end with a verdict and the next step:\n%s", said)
	}
}

func TestInitLearnsFromPoller(t *testing.T) {
	testenv.Full(t)
	const (
		plain = sentPlain
		same  = verdictSame
	)
	const invented = "existing consumers will get nothing"
	runPollerCases(t, map[string]pollerCase{
		"prefix and type": {sent: plain, want: "SUBJECT='shop.{event_type>}'|OUTBOX_STREAM=SHOP|" + same, never: "STREAM_MODE|" + invented},
		"envelope and headers": {
			sent: `select concat('shop.', tenant, '.', event_type), json_build_object('type', event_type, 'data', payload, 'spec', true)::text,
				json_build_object('X-Type', event_type, 'Authorization', 'hush') from box`,
			want: "'shop.{tenant}.{event_type>}'|PAYLOAD_COLUMNS=payload:data,event_type:type|HEADER_COLUMNS=event_type:X-Type|" +
				"in stream SHOP will notice: the relay's body lacks spec|doesn't send the header Authorization", never: "hush"},
		"several streams": {sent: plain, given: []string{"STREAM=A", "RETENTION=7d", "HTTP_TOKEN=hush-hush-hush-hush"},
			streams: []jetstream.StreamConfig{{Name: "A", Subjects: []string{"shop.order.>"}}, {Name: "B", Subjects: []string{"shop.bill.>"}}},
			want:    "\nOUTBOX_STREAM_MODE=any|A, B|one event per round trip|OUTBOX_RETENTION=7d", never: "OUTBOX_STREAM=|hush|\nOUTBOX_POSTGRES_URL=|NATS_URL="},
		"stray pair next to a work queue": {sent: `select 'ping', payload::text, null::json from box where id = 1`, filter: "shop.order.*",
			streams: []jetstream.StreamConfig{{Name: "SHOP", Subjects: []string{"shop.>"}, Retention: jetstream.WorkQueuePolicy}, {Name: "A", Subjects: []string{"ping"}}},
			code:    1, want: "Which subject does the poller use?|shop.{event_type>}"},
		"refused header": {sql: `alter table box add headers json default '{"Nats-Rollup": "sub"}'`, sent: plain, given: []string{"COLUMN_HEADERS=headers"},
			want: "in stream SHOP will notice: the relay doesn't publish such a row|Nats-Rollup"},
		"no permission": {sent: plain, given: []string{"NATS_USER=" + testenv.RelayName, "NATS_PASSWORD=" + testenv.RelayName},
			want: "Warning: init couldn't read everything in NATS"},
		"no login": {given: []string{"NATS_USER=a", "NATS_PASSWORD=hush"}, want: "Warning: init couldn't read|" + invented, never: "hush"},
	})
}

var readingSubjects = regexp.MustCompile(`^(_INBOX|\$SYS\.|\$JS\.EVENT\.|\$JS\.API\.(STREAM\.(NAMES|INFO|MSG\.GET)|CONSUMER\.LIST))`)

// subscribeTo returns a function that lists the subjects which a core subscriber has got since.
func (b *bundle) subscribeTo(pattern string) func() []string {
	b.Helper()
	messages := make(chan *nats.Msg, 4096)
	_, err := b.nc.ChanSubscribe(pattern, messages)
	b.must(errors.Join(err, b.nc.Flush()))
	return func() (subjects []string) {
		b.must(b.nc.Flush())
		for len(messages) > 0 {
			subjects = append(subjects, (<-messages).Subject)
		}
		return subjects
	}
}

func TestInitAsksAgainAfterTypo(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	g := setupGuest(t, `create table outbox (id int primary key, topic text not null, payload json, state int, colour text)`)
	keyboard, terminal, err := pty.Open()
	g.must(err)
	defer func() {
		_ = keyboard.Close()
		_ = terminal.Close()
	}()
	_, err = keyboard.WriteString("seven\nthis is no marker\n{topik>}\n\ndelte\ndelete\ntrue\n\nyse\ny\n\x04")
	g.must(err)
	file, said, err := g.runInit(terminal)
	requireWords(t, said, `"seven" can't`, "no column topik", `"delte" can't`, `"yse" can't`, "(yes or no) [no]:", "with its dots")
	requireWords(t, file, "OUTBOX_COLUMN_STATUS=\n", "OUTBOX_AFTER_PUBLISH=delete", "OUTBOX_HEADER_COLUMNS=colour\n")
	g.must(err)
}

func TestInitAvoidsSlotOfAnotherDatabase(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	cluster := testenv.OwnPostgres(t, nil)
	setupDatabase(t, cluster, testenv.Database(t, cluster), testenv.NATSOptions{}).exec(`select pg_create_logical_replication_slot('outbox_relay', 'pgoutput')`)
	b := setupDatabase(t, cluster, cluster.URL("postgres"), testenv.NATSOptions{})
	b.exec(polledTable)
	file, _, err := b.runInit(nil, "--yes", "--table", "box")
	b.must(err)
	requireWords(t, file, "OUTBOX_SLOT=postgres_relay\n")
}

func TestDoctorChecksSubjectsOfRows(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	g := setupGuest(t, polledTable, "COLUMN_PUBLISHED_AT=sent_at", "SUBJECT=events.{event_type>}")
	g.migrate()
	shipped := []string{"NATS_USER=" + testenv.RelayName, "NATS_PASSWORD=" + testenv.RelayName}
	traffic := g.subscribeTo("events.>")
	g.expect(0, "", "doctor", shipped...)
	g.exec(`insert into box (event_type) values ('order.line.added')`)
	const denied = "NATS denies publishing on events.order.line.added"
	g.expect(1, denied, "doctor --json", shipped...)
	g.declareStream(jetstream.StreamConfig{})
	g.expect(1, denied, "doctor --json", shipped...)
	g.expect(1, denied, "doctor --json", append(shipped, "STREAM_MODE=any")...)
	g.expect(0, `"on events.all"`, "doctor --json", "SUBJECT=events.all")
	g.expect(1, "denies publishing on events.all", "doctor --json", append(shipped, "SUBJECT=events.all")...)
	g.expect(1, "overlap with those of EVENTS", "doctor --json", "STREAM=SECOND")
	if got := traffic(); len(got) > 0 {
		t.Errorf("doctor has published on %q", got)
	}

	g.declareStream(jetstream.StreamConfig{Name: "BILLS", Subjects: []string{"bill.>"}})
	g.expect(1, `events on subject \"order.line.added\", such as 5, can't be published`, "doctor --json", "STREAM=BILLS", "SUBJECT={event_type>}")
	if said := g.expect(1, "that the consumers expect", "doctor --json", "STREAM=BILLS"); strings.Contains(said, "--subjects") {
		t.Errorf("doctor advises adding a subject to a poller's stream:\n%s", said)
	}
}

func TestCommandsWithoutVariables(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	g := setupGuest(t, polledTable, "COLUMN_PUBLISHED_AT=sent_at", "STREAM_MODE=any")
	g.expect(0, "exclude the schema outbox_relay", "migrate --grant-relay "+g.role, g.asOwner())
	g.streaming()
	g.expect(0, "OUTBOX_STREAM_MODE=any\n    the relay's checkpoint", "init --yes", g.asOwner(), "STREAM_MODE=")
	for _, change := range []string{`select`, `create table events (id int, venue text)`} {
		g.exec(change)
		for _, command := range []string{"status", "doctor --json", "verify", "migrate", "run"} {
			said := g.expect(1, "has a relay's checkpoint for", command, g.asOwner(), "TABLE=", "TABLE_LAYOUT=", "COLUMN_PUBLISHED_AT=", "STREAM_MODE=")
			requireWords(t, said, "box", "--env-file")
			if strings.Contains(said, "ALTER") || strings.Contains(said, "relay migrate") {
				t.Errorf("%s advises a change:\n%s", command, said)
			}
		}
	}
}
