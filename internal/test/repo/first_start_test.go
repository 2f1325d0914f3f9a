package repo

// This file follows the guides from an empty Postgres and NATS to production, with the roles and users that they create.

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
)

// installation has the servers that the first start needs, and a shell in a folder with the files of deploy/nats.
type installation struct {
	*testing.T
	shell     *guideShell
	folder    string
	postgres  *pgserver.Cluster
	nats      *testenv.Process
	natsPort  int
	authority *testenv.Authority
	// places puts the test's addresses and paths where the guides have theirs.
	places *strings.Replacer
}

func TestFirstStart(t *testing.T) {
	testenv.CI(t)
	in := setupInstallation(t)
	guide := readFile(t, "docs/deploy.md")
	steps := guideSteps(guide)

	in.follow(steps[0])
	in.must(in.postgres.Stop(t.Context(), pgserver.Fast))
	in.must(in.postgres.Restart(t.Context()))
	in.startNATS(in.findBlock(guide, "ini"))
	in.follow(steps[1:]...)
	in.requireColumnsAreDescribed()

	in.turnOnTLS(in.findBlock(guide, "ini"))
	in.repairParkedEvent()
	in.shell.end()
}

func setupInstallation(t *testing.T) *installation {
	t.Helper()
	in := &installation{T: t, folder: t.TempDir(), natsPort: testenv.FreePort(t), authority: testenv.NewAuthority(t)}
	in.postgres = testenv.OwnPostgres(t, map[string]string{"wal_level": "replica"})
	psql := testenv.Program(t, "psql")
	server := in.connect("postgres")
	for _, statement := range []string{
		`create role admin login superuser`, `create role owner login password 'secret'`, `create role shop login password 'secret'`,
		`create database app owner owner`,
	} {
		_, err := server.Exec(t.Context(), statement)
		in.must(err)
	}
	in.must(os.CopyFS(in.folder, os.DirFS("deploy/nats")))
	in.must(os.Symlink(testenv.Binary(t, "."), filepath.Join(in.folder, "outbox-relay")))
	in.places = strings.NewReplacer(
		"@db/", fmt.Sprintf("@localhost:%d/", in.postgres.Port()),
		"@nats:4222", fmt.Sprintf("@localhost:%d", in.natsPort),
		"/var/lib/nats", filepath.Join(in.folder, "store"),
		"/etc/ssl/ca.pem", in.authority.Path("ca.pem"))
	in.shell = startShell(t, in.folder, "PATH="+strings.Join([]string{in.folder, filepath.Dir(psql), testenv.NATSCommand(t), os.Getenv("PATH")}, ":"))
	return in
}

func (in *installation) must(err error) {
	if err != nil {
		in.Helper()
		in.Fatal(err)
	}
}

func (in *installation) connect(database string) *pgx.Conn {
	in.Helper()
	conn, err := pgx.Connect(in.Context(), in.postgres.URL(database))
	in.must(err)
	in.Cleanup(func() { _ = conn.Close(in.Context()) })
	return conn
}

// findBlock returns the page's first code block in that language, with the test's addresses and paths filled in.
func (in *installation) findBlock(page, language string) string {
	in.Helper()
	block := regexp.MustCompile("(?ms)^ *```" + language + "\n(.*?)^ *```$").FindStringSubmatch(page)
	if block == nil {
		in.Fatalf("the page has no %q code block", language)
	}
	return in.places.Replace(block[1])
}

func (in *installation) follow(steps ...guideStep) {
	in.Helper()
	for _, step := range steps {
		step.commands = in.places.Replace(step.commands)
		in.shell.run(step)
	}
}

func (in *installation) startNATS(config string) {
	in.Helper()
	path := filepath.Join(in.folder, "nats.conf")
	in.must(os.WriteFile(path, []byte(config), 0o600))
	in.nats = testenv.StartBinary(in, testenv.NATSBinary(in, ""), nil, "--config", path, "--addr", "127.0.0.1", "--port", fmt.Sprint(in.natsPort))
	in.nats.WaitLog("Starting JetStream")
	in.nats.WaitLog("Server is ready")
}

// requireColumnsAreDescribed checks that docs/migrating.md names every installed table, and every column of events.
func (in *installation) requireColumnsAreDescribed() {
	rows, _ := in.connect("app").Query(in.Context(), `select table_name::text from information_schema.tables where table_schema = 'public'
		union all select column_name from information_schema.columns where table_name = 'events'`)
	names, err := pgx.CollectRows(rows, pgx.RowTo[string])
	in.must(err)
	page := readFile(in.T, "docs/migrating.md")
	for _, name := range names {
		if !strings.Contains(page, "`"+name+"`") {
			in.Errorf("docs/migrating.md doesn't describe %s", name)
		}
	}
}

// turnOnTLS gives both servers a certificate, and then follows docs/security.md.
func (in *installation) turnOnTLS(natsConfig string) {
	guide := readFile(in.T, "docs/security.md")
	in.authority.Issue("server")
	in.nats.Terminate()
	in.startNATS(natsConfig + fmt.Sprintf("tls {cert_file: %q, key_file: %q}\n", in.authority.Path("server.pem"), in.authority.Path("server.key")))

	server := in.connect("postgres")
	var rulesPath string
	in.must(server.QueryRow(in.Context(), `show hba_file`).Scan(&rulesPath))
	rules := strings.ReplaceAll(in.findBlock(guide, "text"), "10.0.0.0/8", "samehost") + readFile(in.T, rulesPath)
	in.must(os.WriteFile(rulesPath, []byte(rules), 0o600))
	in.authority.Secure(server, "server")
	testenv.Eventually(in, "Postgres to offer TLS", func() bool {
		return exec.CommandContext(in.Context(), "psql", in.places.Replace("postgres://admin@db/app?sslmode=require"), "-c", "").Run() == nil
	})

	// The last line for a variable counts.
	in.follow(guideStep{
		commands: "cat >> outbox.env <<'END'\n" + in.findBlock(guide, "env") + "END\noutbox-relay doctor\n",
		prints:   []string{"Faults: 0, …"},
	})
}

// repairParkedEvent follows docs/troubleshooting.md for a row with an invalid header.
func (in *installation) repairParkedEvent() {
	_, guide, _ := strings.Cut(readFile(in.T, "docs/troubleshooting.md"), "\n## An event is parked\n")
	const asOwner = "psql postgres://owner:secret@db/app "
	in.follow(
		guideStep{commands: "outbox-relay run &\n", prints: []string{"… msg=streaming …"}},
		guideStep{commands: asOwner + `-c "INSERT INTO events (aggregate_type, event_type, payload, headers) VALUES ('a', 'b', '{}', '{\"c d\": 1}')"
			outbox-relay wait` + "\n"},
		guideStep{commands: asOwner + "<<'SQL'\n" + in.findBlock(guide, "sql") + "SQL\n", prints: []string{"event_…the row's header …"}},
		guideStep{commands: asOwner + `-c "UPDATE events SET headers = '{}' WHERE status = 'failed'"` + "\n"},
		guideStep{commands: in.findBlock(guide, "sh"), prints: []string{"published 2", "parked … 0", "Nothing is wrong."}},
		guideStep{commands: "kill $!; wait $!\n"})
}
