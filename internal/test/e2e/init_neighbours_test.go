package e2e

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

// proposeVariables runs init with the URLs and these variables. It returns the file and the report.
func (b *bundle) proposeVariables(variables ...string) (file, report string) {
	b.Helper()
	var stderr strings.Builder
	cmd := exec.CommandContext(b.Context(), testenv.Binary(b, "."), "init", "--yes")
	cmd.Env = append([]string{"OUTBOX_POSTGRES_URL=" + b.url, "OUTBOX_NATS_URL=" + b.env["OUTBOX_NATS_URL"]}, variables...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		b.Fatalf("init: %v\n%s", err, &stderr)
	}
	return string(out), stderr.String()
}

// readVerbatim gives the relay the file's values with their quotes, as `docker run --env-file` does.
func (b *bundle) readVerbatim(file string) {
	for line := range strings.Lines(file) {
		name, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "=")
		b.env[name] = value
	}
	b.env["OUTBOX_NATS_USER"] = "" // the shipped permissions have the default subjects
	b.env["OUTBOX_NATS_PASSWORD"] = ""
}

func setupEmptyDatabase(t *testing.T) *bundle {
	t.Helper()
	return setupDatabase(t, testenv.Postgres(t), testenv.Database(t, testenv.Postgres(t)), testenv.NATSOptions{})
}

func TestInitAvoidsAnotherRelaysStream(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "built-in")
	testenv.OneVersion(t)
	t.Parallel()
	for name, create := range map[string]string{
		"built-in":       ``,
		"other subjects": `create table outbox (id serial primary key, event_type text not null, payload jsonb not null, processed boolean not null default false)`,
		"similar subjects": `create table outbox (id serial primary key, aggregate_type text, event_type text, payload jsonb, published_at timestamptz);
			insert into outbox values (1, 'order', 'created', '{}', now())`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			first := setupFresh(t)
			first.streaming()
			ids := first.insert(1)
			first.requireStream(ids)
			second := setupEmptyDatabase(t)
			second.env["OUTBOX_NATS_URL"] = first.nats.URL()
			second.exec(create)

			slot := "OUTBOX_SLOT=" + second.slot()
			_, report := second.proposeVariables(slot, "OUTBOX_STREAM=EVENTS")
			requireWords(t, report, "Warning: stream EVENTS belongs to another relay")
			file, _ := second.proposeVariables(slot)
			if !strings.Contains(file, "OUTBOX_STREAM=") || strings.Contains(file, "=EVENTS") || strings.Contains(file, "=any") {
				t.Fatalf("init proposes:\n%s", file)
			}
			second.readVerbatim(file)
			second.runToEnd(0, "migrate")
			if said := (guest{bundle: second}).expect(1, "belongs to another relay", "doctor", "STREAM=EVENTS"); strings.Contains(said, "nats stream") {
				t.Errorf("doctor prints a command for the other relay's stream:\n%s", said)
			}
			second.startCommand().WaitLog("msg=streaming")
			first.requireStream(append(ids, first.insert(1)...))
		})
	}
}

func TestInitFileWorksWithItsQuotes(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupEmptyDatabase(t)
	b.exec(`create table "Outbox" ("Id" serial primary key, event_type text not null, payload jsonb not null, published_at timestamptz);
		insert into "Outbox" values (1, 'order.placed', '{}')`)
	file, report := b.proposeVariables("OUTBOX_SLOT=" + b.slot())
	requireWords(t, file, `OUTBOX_TABLE='public."Outbox"'`, `OUTBOX_COLUMN_ID='"Id"'`, `OUTBOX_SUBJECT='events.{event_type>}'`)
	requireWords(t, report, "The price: it reads each row back")
	b.readVerbatim(file)
	b.runToEnd(0, "migrate")
	b.startCommand()
	if subject := b.requireStream([]string{"1"})[0].Subject; subject != "events.order.placed" {
		t.Errorf("the subject is %s", subject)
	}
}

func TestInitQuotesAStatusWithASpace(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupEmptyDatabase(t)
	b.exec(`create type state as enum ('to do', 'sent', 'on_hold');
		create table outbox (id serial primary key, event_type text not null, payload jsonb not null, status state not null default 'to do')`)
	file, report := b.proposeVariables("OUTBOX_SLOT=" + b.slot())
	requireWords(t, report, "OUTBOX_STATUS_PENDING='to do'", "can also be on_hold, which no row has yet")

	path := t.TempDir() + "/outbox.env"
	b.must(os.WriteFile(path, []byte(file), 0o600))
	b.env["OUTBOX_ENV_FILE"] = "'" + path + "'"
	b.runToEnd(0, "migrate")
	b.runToEnd(0, "doctor")
}

func TestInitRecommendsASchemaBesideOtherTables(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupEmptyDatabase(t)
	const recommendation = "--table outbox.events"
	if _, report := b.proposeVariables(); strings.Contains(report, recommendation) || strings.Contains(report, "poller") {
		t.Errorf("in an empty database, init says:\n%s", report)
	}
	b.exec(`create table orders (id int primary key)`)
	file, report := b.proposeVariables()
	requireWords(t, file+report, "OUTBOX_TABLE=public.events\n", recommendation)
	if file, report := b.proposeVariables("OUTBOX_TABLE=outbox.events"); !strings.HasPrefix(file, "OUTBOX_TABLE=outbox.events\n") || strings.Contains(report, "Warning") {
		t.Errorf("with the recommended name, init says:\n%s%s", file, report)
	}
}
