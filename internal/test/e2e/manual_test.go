package e2e

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// omittedOutput matches the parts that the manual replaces with an ellipsis: init's reasons and additional headers,
// most names of the checks that pass, the positions in WAL, and the problems after the first.
var omittedOutput = []struct {
	pattern *regexp.Regexp
	with    string
}{
	{regexp.MustCompile(`(?s)^OUTBOX_TABLE=.*\n(Row \d+ as the poller)`), "…\n$1"},
	{regexp.MustCompile(`(?m)^    Outbox-Position: .*\n(    \S+: .*\n)+`), "    …\n"},
	{regexp.MustCompile(`(?m)^(  ok .*,)(\n {21}.*)+`), "$1 …"},
	{regexp.MustCompile(`(?s) +restart \w+/.*?\n(stream  )`), "…\n$1"},
	{regexp.MustCompile(`(?s)(\n! .*?\n)\n! .*`), "$1…\n"},
}

// The manual shows real runs of init, doctor and a blocked status. After a change:
// go test -tags full ./internal/test/e2e -run TestOutputInTheManual -update
func TestOutputInTheManual(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	cluster := testenv.OwnPostgres(t, map[string]string{"autovacuum": "off"})
	g := guest{bundle: setupDatabase(t, cluster, testenv.Database(t, cluster), testenv.NATSOptions{})}
	g.env = map[string]string{"OUTBOX_POSTGRES_URL": g.url, "OUTBOX_NATS_URL": g.nats.URL(), "OUTBOX_HTTP_ADDR": ""}
	g.exec(`create table outbox (id serial primary key, topic text not null, payload jsonb not null, published boolean not null default false);
		create index on outbox (published);
		insert into outbox (topic, payload, published) select 'orders.placed', jsonb_build_object('order', n), true from generate_series(1, 3) n`)
	stream := jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}}
	g.declareStream(stream)
	g.publishAsPoller(`select topic, payload::text, null::json from outbox order by id`)

	proposal := g.expect(0, verdictSame, "init --yes")
	for _, variable := range regexp.MustCompile(`(?m)^(OUTBOX_\w+)='?(.*?)'?$`).FindAllStringSubmatch(proposal, -1) {
		g.env[variable[1]] = variable[2]
	}
	// The manual sends the variables, which are the standard output, to a file.
	report := regexp.MustCompile(`(?m)(^OUTBOX_\w+=.*\n){2,}`).ReplaceAllString(proposal, "")
	g.requireOutputInPage("switching.md", "init --yes > outbox.env", report)

	g.expect(0, "", "migrate")
	g.serveMetrics()
	relay := testenv.StartRelay(t, g.env, "run")
	relay.WaitLog("msg=streaming")
	const insertEvents = `insert into outbox (topic, payload) select 'orders.placed', '{}' from generate_series(1, $1::int)`
	g.exec(insertEvents, 97)
	g.expect(0, "", "wait")
	g.requireOutputInPage("operating.md", "doctor", g.expect(0, "", "doctor"))

	stream.MaxMsgs = 100
	stream.Discard = jetstream.DiscardNew
	g.declareStream(stream)
	g.exec(insertEvents, 12)
	relay.WaitLog("publishing is interrupted")
	relay.WaitLog("Acks free no space")
	g.requireOutputInPage("troubleshooting.md", "status", g.expect(0, "BLOCKED", "status"))
}

// requireOutputInPage compares a command's output with the block that begins with that command.
// The page keeps the figures of one run, so -update rewrites a block only if more than these has changed.
func (g guest) requireOutputInPage(page, command, output string) {
	g.Helper()
	output = strings.ReplaceAll(output, g.database(), "shop")
	output = regexp.MustCompile(`(?m) +$`).ReplaceAllString(output, "")
	for _, omitted := range omittedOutput {
		output = omitted.pattern.ReplaceAllString(output, omitted.with)
	}
	path := "../../../docs/" + page
	text, err := os.ReadFile(path)
	g.must(err)
	prompt := "```text\n$ outbox-relay " + command + "\n"
	before, rest, _ := strings.Cut(string(text), prompt)
	shown, after, found := strings.Cut(rest, "```\n")
	switch {
	case !found:
		g.Errorf("docs/%s shows no run of %s", page, command)
	case normalizeOutput(shown) == normalizeOutput(output):
	case *update:
		g.must(os.WriteFile(path, []byte(before+prompt+output+"```\n"+after), 0o644))
	default:
		g.Errorf("docs/%s doesn't show what %s prints; -update writes it:\n%s", page, command, output)
	}
}

// normalizeOutput removes the figures that vary, and the line breaks, which depend on their length.
func normalizeOutput(output string) string {
	output = strings.Join(strings.Fields(output), " ")
	for _, varying := range varyingOutput {
		output = varying.pattern.ReplaceAllString(output, varying.with)
	}
	return output
}
