package e2e

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"outbox-relay/internal/test/testenv"
)

var update = flag.Bool("update", false, "write testdata/*.golden and the manual's output from what the commands print now")

// varyingOutput matches what differs between two runs: lines of progress, and times, sizes, positions and generated names.
var varyingOutput = []struct {
	pattern *regexp.Regexp
	with    string
}{
	{regexp.MustCompile(`(?m)^(waiting: |read \d|\d+ of \d).*\n`), ""},
	{regexp.MustCompile(`\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)?`), "TIME"},
	{regexp.MustCompile(`replay-\d+T\w+-\w+`), "RUN"},
	{regexp.MustCompile(`\b0/[0-9A-F]{6,}`), "LSN"},
	{regexp.MustCompile(`\b[\d.]+ [KM]?i?B\b`), "SIZE"},
	{regexp.MustCompile(`\b(\d+ min )?[\d.]+ s\b`), "SPAN"},
	{regexp.MustCompile(`(walsender |process |cluster:? |Origin-Id: |127.0.0.1:|duration=| version=)[\w.]*\d\w*|(Origin-Id: )\w+`), "${1}${2}N"},
}

// transcript is the whole output of some commands.
type transcript struct {
	guest
	text strings.Builder
}

func (s *transcript) run(commands ...string) {
	for _, command := range commands {
		r := testenv.StartRelay(s, s.env, strings.Fields(command)...)
		code := r.Wait(3 * time.Minute)
		fmt.Fprintf(&s.text, "$ outbox-relay %s\n%s[exit %d]\n\n", command, r.Logs(), code)
	}
}

func (s *transcript) requireGolden(name string) {
	s.Helper()
	got := strings.ReplaceAll(s.text.String(), s.database(), "shop")
	file := "testdata/" + name + ".golden"
	s.text.Reset()
	for _, v := range varyingOutput {
		got = v.pattern.ReplaceAllString(got, v.with)
	}
	if *update {
		s.must(os.WriteFile(file, []byte(got), 0o644))
	}
	want, err := os.ReadFile(file)
	s.must(err)
	if diff := firstDifference(strings.Split(got, "\n"), strings.Split(string(want), "\n")); diff != "" {
		s.Errorf("the output differs from %s, which -update writes: %s\n%s", file, diff, got)
	}
}

func TestOutputOfCommands(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	cluster := testenv.OwnPostgres(t, map[string]string{"autovacuum": "off"})
	s := &transcript{guest: guest{bundle: setupDatabase(t, cluster, testenv.Database(t, cluster), testenv.NATSOptions{})}}
	s.env = map[string]string{"OUTBOX_POSTGRES_URL": s.url, "OUTBOX_NATS_URL": s.nats.URL(), "OUTBOX_HTTP_ADDR": "", "OUTBOX_LOG_FORMAT": "text"}
	s.exec(`create table outbox (id serial primary key, payload jsonb default '{}', headers jsonb, published_at timestamptz)`)
	s.run("init --yes")
	s.env = s.with("TABLE=outbox", "TABLE_LAYOUT=as-is", "COLUMN_PUBLISHED_AT=published_at", "COLUMN_HEADERS=headers", "SUBJECT=events.outbox")
	s.run("migrate")
	s.serveMetrics()
	r := testenv.StartRelay(t, s.env, "run")
	r.WaitLog("msg=streaming")
	s.exec(`insert into outbox (headers) values (null), (null), (null)`)
	s.run("wait", "healthcheck", "status", "doctor", "verify", "show 2", "retry --all", "replay --yes --id 1")
	s.requireGolden("healthy")

	s.must(s.stream().DeleteMsg(t.Context(), 2))
	s.exec(`insert into outbox (headers) values ('{"ce-id": "no"}')`)
	s.run("wait", "verify", "verify --repair --yes")
	s.exec(`update outbox set published_at = null where id = 3`)
	s.run("wait", "show 4", "show 9", "retry 1", "park 1", "replay --id 1", "adopt", "drop outbox_relay", "init --table nowhere", "migrate --grant-relay nobody")
	s.exec(`delete from outbox where id = 3`)
	s.run("status", "doctor")
	s.requireGolden("faults")

	requireLeaves(t, r)
	s.awaitRows(0, "pg_replication_slots where active")
	s.exec(`insert into outbox default values`)
	s.run("healthcheck", "park 5", "adopt")
	s.must(s.js.DeleteStream(t.Context(), "EVENTS"))
	s.run("verify", "adopt --stream-lost --yes", "drop outbox_relay")
	s.requireGolden("stopped")
}
