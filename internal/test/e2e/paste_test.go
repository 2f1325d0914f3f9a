package e2e

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"outbox-relay/internal/test/testenv"
)

// runForTerminal runs a command of the relay, and returns its output, which must not steer a terminal.
func (b *bundle) runForTerminal(args ...string) string {
	b.Helper()
	r := testenv.StartRelay(b, b.with(), args...)
	r.Wait(time.Minute)
	b.requireNoControls(r.Logs())
	return r.Logs()
}

func (b *bundle) requireNoControls(output string) {
	b.Helper()
	if strings.ContainsAny(output, "\x1b\r\u009b\u202e") || strings.Contains(output, "\nforged") {
		b.Errorf("control characters in %q", output)
	}
}

// pasteCommand finds the relay's command of that name in the output, and runs it in sh.
func (b *bundle) pasteCommand(output, name string) {
	b.Helper()
	found := regexp.MustCompile("`outbox-relay (" + name + " [^`]*)`").FindStringSubmatch(output)
	if found == nil {
		b.Fatalf("no %s command in %s", name, output)
	}
	sh := testenv.StartBinary(b, "/bin/sh", b.with(), "-c", `"$0" `+found[1], testenv.RelayBinary(b))
	requireEnd(b, sh, 0)
	b.requireNoControls(sh.Logs())
}

func TestPrintedCommandsCanBePasted(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	for name, c := range map[string]struct{ table, id string }{
		"additional table": {"public.second", "7"},
		"flag":             {"public.first", "--gone"},
		"shell syntax":     {"public.first", "\"it's  $(echo a) `echo b` \\"},
		"controls":         {"public.second", "a\x1b[31m\u009b\u202e\r\nforged\n"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setupFresh(t)
			b.exec(`create table first (id text primary key, aggregate_type text, event_type text, payload jsonb, headers jsonb);
				create table second (like first including all)`)
			b.env = b.with("TABLE=first,second", "COLUMN_ID=id", "ON_REJECT=halt", "PUBLICATION=both")
			b.migrate()
			b.exec(`insert into `+c.table+` values ($1, $1, 'placed', '{}', '{"no name": 1}')`, c.id)
			b.pasteCommand(b.runForTerminal("run"), "park")
			b.runForTerminal("status")
			b.runForTerminal("status", "--json")
			b.runForTerminal("retry", "x"+c.id)
			b.runForTerminal("park", "x"+c.id)
			b.pasteCommand(b.runForTerminal("replay", "--table", c.table, "--id", c.id, "--dry-run"), "retry")
			if b.count(`select count(*) from `+c.table+` where status = 'pending' and failed_attempts = 1`) != 1 {
				t.Error("the row was not parked and retried")
			}
		})
	}
}

func TestPrintedStatementsCanBePasted(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupEmpty(t, testenv.Postgres(t), testenv.NATSOptions{})
	b.runToEnd(0, "migrate", "--partitioned")
	for year, command := range map[string]string{"2001": "run", "2002": "doctor"} {
		b.exec("create unlogged table \"" + command + "'s  \"\"\\\x1b[31m\nforged\" partition of events " +
			"for values from ('" + year + "-01-01') to ('" + year + "-02-01')")
		statements := regexp.MustCompile(`ALTER TABLE .* SET LOGGED`).FindAllString(b.runForTerminal(command), -1)
		if len(statements) == 0 {
			t.Fatalf("%s prints no statement", command)
		}
		b.exec(statements[len(statements)-1])
	}
}
