package e2e

import (
	"io"
	"os/exec"
	"strings"
	"testing"

	"github.com/creack/pty"

	"outbox-relay/internal/test/testenv"
)

// runInit runs init with only the URL of Postgres.
func (b *bundle) runInit(stdin io.Reader, args ...string) (file, reasons string, err error) {
	var stderr strings.Builder
	cmd := exec.CommandContext(b.Context(), testenv.Binary(b, "."), append([]string{"init"}, args...)...)
	cmd.Env = []string{"OUTBOX_POSTGRES_URL=" + b.url}
	cmd.Stdin = stdin
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	return string(out), stderr.String(), err
}

// sourceFile gives the relay the variables that a shell reads from the file.
func (b *bundle) sourceFile(file string) {
	b.Helper()
	out, err := exec.CommandContext(b.Context(), "sh", "-eac", file+"env").Output()
	b.must(err)
	for line := range strings.SplitSeq(string(out), "\n") {
		if name, value, _ := strings.Cut(line, "="); strings.HasPrefix(name, "OUTBOX_") && name != "OUTBOX_SLOT" {
			b.env[name] = value
		}
	}
	// The shipped permissions have the default subjects.
	b.env["OUTBOX_NATS_USER"] = ""
	b.env["OUTBOX_NATS_PASSWORD"] = ""
}

func TestInitAsksWhereItIsNotSure(t *testing.T) {
	testenv.OneVersion(t)
	t.Parallel()
	cluster := testenv.Postgres(t)
	b := setupDatabase(t, cluster, testenv.Database(t, cluster), testenv.NATSOptions{})
	if file, reasons, err := b.runInit(nil, "--yes"); err != nil || file != "OUTBOX_TABLE=public.events\n" {
		t.Fatalf("without an outbox: %v\n%s%s", err, file, reasons)
	}
	b.exec(`create table "Bob's Outbox" ("Id" serial primary key, "$(exit 1)" jsonb, state int, available_at timestamptz);
		insert into "Bob's Outbox" values (1, '"done"', 7, null), (2, '"waiting"', 3, now()), (3, '"scheduled"', 3, now() + '1 day')`)
	file, reasons, err := b.runInit(nil, "--yes")
	requireWords(t, reasons, "OUTBOX_STATUS_PENDING", `"7" (rows: 1)`)
	if err == nil || file != "" {
		t.Fatalf("init guessed integer states:\n%s", file)
	}

	keyboard, terminal, err := pty.Open()
	b.must(err)
	defer func() {
		_ = keyboard.Close()
		_ = terminal.Close()
	}()
	_, err = keyboard.WriteString("\n3\n7\n")
	b.must(err)
	file, reasons, err = b.runInit(terminal)
	requireWords(t, reasons, "would publish at once: 1", "Nats-Msg-Id: 2", `"waiting"`, "OUTBOX_FOLLOW=rows", "OUTBOX_COLUMN_DUE_AT=available_at",
		`CREATE INDEX CONCURRENTLY ON "public"."Bob's Outbox" ("available_at", "Id") WHERE`)
	b.must(err)
	b.sourceFile(file)
	b.migrate()
	b.streaming()
	testenv.Eventually(t, "the marker to advance", func() bool { return b.count(`select count(*) from "Bob's Outbox" where state = 7`) == 2 })
	b.requireContents(`2="waiting"`)
}

func TestInitTakesTableAsSQLSpellsIt(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	cluster := testenv.Postgres(t)
	b := setupDatabase(t, cluster, testenv.Database(t, cluster), testenv.NATSOptions{})
	b.exec(`create schema shop; create table shop."Outbox" (id serial primary key, payload jsonb, published_at timestamptz);
		create table outbox (id serial primary key, payload jsonb, published_at timestamptz)`)
	for typed, meant := range map[string]string{`SHOP."Outbox"`: `shop."Outbox"`, `OUTBOX`: `public.outbox`} {
		file, reasons, err := b.runInit(nil, "--yes", "--table", typed)
		if err != nil {
			t.Fatalf("--table %s: %v\n%s", typed, err, reasons)
		}
		b.sourceFile(file)
		if chosen := b.env["OUTBOX_TABLE"]; b.count(`select ($1::regclass = $2::regclass)::int`, chosen, meant) != 1 {
			t.Errorf("--table %s: init chose %s, want %s", typed, chosen, meant)
		}
	}
}
