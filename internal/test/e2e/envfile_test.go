package e2e

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/test/testenv"
)

func TestEveryCommandReadsAnEnvFile(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	path := filepath.Join(t.TempDir(), "outbox.env")
	content := `OUTBOX_STREAM="EVENTS"` + "\n"
	for name, value := range b.with("NATS_USER=", "NATS_PASSWORD=") {
		content += name + "=" + value + "\n"
	}
	b.must(os.WriteFile(path, []byte(content), 0o600))
	r := testenv.StartRelay(t, nil, "--env-file", path)
	r.WaitLog("msg=streaming")
	for _, args := range [][]string{{"wait", "--env-file", path}, {"--env-file=" + path, "status", "--json"}, {"version", "--env-file", path}} {
		requireEnd(t, testenv.StartRelay(t, nil, args...), 0)
	}

	b.must(os.WriteFile(path, []byte("\nOUTBOX_NATS_TOKEN='canary\n"), 0o600))
	refused := testenv.StartRelay(t, nil, "doctor", "--env-file", path)
	requireEnd(t, refused, 2, "line 2")
	if strings.Contains(refused.Logs(), "canary") {
		t.Error("the error shows a secret")
	}
}

// The relay's file has another name than the operator's, and each sees their own.
func TestPrintedCommandsCarryTheEnvFile(t *testing.T) {
	testenv.Full(t)
	b := setupVerdict(t, testenv.NATSOptions{})
	b.useAnyStream()
	relays := writeEnvFile(t, "relay.env", b.with())
	own := writeEnvFile(t, "it's 100% $mine.env", b.with())
	r := testenv.StartRelay(t, nil, "--env-file", relays)
	r.WaitLog("msg=streaming")
	ids := b.insert(1)
	r.WaitLog("`outbox-relay --env-file " + relays + " park ")
	advice := "outbox-relay --env-file " + quote.Shell(own) + " "
	run := func(code int, says string, args ...string) string {
		command := testenv.StartRelay(t, nil, append(args, "--env-file", own)...)
		requireEnd(t, command, code, says)
		return command.Logs()
	}
	park := regexp.MustCompile("`outbox-relay (--env-file [^`]* park [^`]*)`").FindStringSubmatch(run(0, advice+"park", "status"))[1]
	const reason = "--see `outbox-relay doctor`"
	requireEnd(t, testenv.StartBinary(t, "/bin/sh", nil, "-c", `"$0" `+park+` "$1"`, testenv.RelayBinary(t), reason), 0)
	b.requireStatus("failed", ids)
	run(0, reason, "show", ids[0])
	run(0, advice+"retry --all", "status")
	run(0, advice+"retry "+ids[0], "replay", "--id", ids[0])
	run(1, advice+"show ID", "verify")
	b.exec(`drop publication outbox_relay`)
	run(1, "shell "+advice+"migrate", "doctor")
	requireEnd(t, testenv.StartRelay(t, map[string]string{"OUTBOX_ENV_FILE": own}, "doctor"), 1, "shell outbox-relay migrate")
}

func TestSidecarWaitsForItsEnvFile(t *testing.T) {
	testenv.Full(t)
	b := setupVerdict(t, testenv.NATSOptions{})
	path := filepath.Join(t.TempDir(), "outbox.env")
	r := testenv.StartRelay(t, map[string]string{"OUTBOX_ENV_FILE": path, "OUTBOX_ON_FATAL": "wait", "OUTBOX_HTTP_ADDR": ""})
	r.WaitLog("can't be read")
	written := writeEnvFile(t, "new.env", b.with("ENV_FILE="+path))
	requireEnd(t, testenv.StartRelay(t, nil, "status", "--env-file", written), 2, "can't name another")
	b.must(os.Rename(written, path))
	r.WaitLog("msg=streaming")
}

// The event trigger makes one statement outlast every limit of connecting.
func TestLongMigrationFinishes(t *testing.T) {
	testenv.Full(t)
	g := setupTextbook(t, `create function public.linger() returns event_trigger language plpgsql as 'begin perform pg_sleep(12); end';
		create event trigger linger on ddl_command_end when tag in ('CREATE PUBLICATION') execute function public.linger()`)
	g.migrate()
	if n := g.text(`select count(*)::text from pg_publication_tables`); n != "1" {
		t.Errorf("%s tables are published", n)
	}
}

// A failed init leaves an empty file. A deployment that has always had one keeps working.
func TestEmptyEnvFileInstallsNoOutbox(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	g := guest{bundle: setupEmpty(t, testenv.Postgres(t), testenv.NATSOptions{})}
	g.env = g.with("ENV_FILE=" + writeEnvFile(t, "outbox.env", nil))
	g.expect(1, "set OUTBOX_TABLE=events", "migrate")
	g.awaitRows(0, "pg_publication where pubname = 'outbox_relay'")
	g.expect(0, "", "migrate", "TABLE=events")
	g.expect(0, "an env file sets no variable", "migrate")
}
