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

// newcomer has the servers that the first start needs, and a shell in a folder with the files of deploy/nats.
type newcomer struct {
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
	n := setupNewcomer(t)
	guide := readFile(t, "docs/deploy.md")
	steps := guideSteps(guide)

	n.follow(steps[0])
	n.must(n.postgres.Stop(t.Context(), pgserver.Fast))
	n.must(n.postgres.Restart(t.Context()))
	n.startNATS(n.findBlock(guide, "ini"))
	n.follow(steps[1:]...)
	n.requireColumnsAreDescribed()

	n.turnOnTLS(n.findBlock(guide, "ini"))
	n.repairParkedEvent()
	n.shell.end()
}

func setupNewcomer(t *testing.T) *newcomer {
	t.Helper()
	n := &newcomer{T: t, folder: t.TempDir(), natsPort: testenv.FreePort(t), authority: testenv.NewAuthority(t)}
	n.postgres = testenv.OwnPostgres(t, map[string]string{"wal_level": "replica"})
	psql := testenv.Program(t, "psql")
	server := n.connect("postgres")
	for _, statement := range []string{
		`create role admin login superuser`, `create role owner login password 'secret'`, `create role shop login password 'secret'`,
		`create database app owner owner`,
	} {
		_, err := server.Exec(t.Context(), statement)
		n.must(err)
	}
	n.must(os.CopyFS(n.folder, os.DirFS("deploy/nats")))
	n.must(os.Symlink(testenv.Binary(t, "."), filepath.Join(n.folder, "outbox-relay")))
	n.places = strings.NewReplacer(
		"@db/", fmt.Sprintf("@localhost:%d/", n.postgres.Port()),
		"@nats:4222", fmt.Sprintf("@localhost:%d", n.natsPort),
		"/var/lib/nats", filepath.Join(n.folder, "store"),
		"/etc/ssl/ca.pem", n.authority.Path("ca.pem"))
	n.shell = startShell(t, n.folder, "PATH="+strings.Join([]string{n.folder, filepath.Dir(psql), testenv.NATSCommand(t), os.Getenv("PATH")}, ":"))
	return n
}

func (n *newcomer) must(err error) {
	if err != nil {
		n.Helper()
		n.Fatal(err)
	}
}

func (n *newcomer) connect(database string) *pgx.Conn {
	n.Helper()
	conn, err := pgx.Connect(n.Context(), n.postgres.URL(database))
	n.must(err)
	n.Cleanup(func() { _ = conn.Close(n.Context()) })
	return conn
}

// findBlock returns the page's first block in that language, with the test's places.
func (n *newcomer) findBlock(page, language string) string {
	n.Helper()
	block := regexp.MustCompile("(?ms)^ *```" + language + "\n(.*?)^ *```$").FindStringSubmatch(page)
	if block == nil {
		n.Fatalf("the page has no block of %s", language)
	}
	return n.places.Replace(block[1])
}

func (n *newcomer) follow(steps ...guideStep) {
	n.Helper()
	for _, step := range steps {
		step.commands = n.places.Replace(step.commands)
		n.shell.run(step)
	}
}

func (n *newcomer) startNATS(config string) {
	n.Helper()
	path := filepath.Join(n.folder, "nats.conf")
	n.must(os.WriteFile(path, []byte(config), 0o600))
	n.nats = testenv.StartBinary(n, testenv.NATSBinary(n, ""), nil, "--config", path, "--addr", "127.0.0.1", "--port", fmt.Sprint(n.natsPort))
	n.nats.WaitLog("Starting JetStream")
	n.nats.WaitLog("Server is ready")
}

// requireColumnsAreDescribed compares the installed tables, and the columns of events, with the reference.
func (n *newcomer) requireColumnsAreDescribed() {
	rows, _ := n.connect("app").Query(n.Context(), `select table_name::text from information_schema.tables where table_schema = 'public'
		union all select column_name from information_schema.columns where table_name = 'events'`)
	names, err := pgx.CollectRows(rows, pgx.RowTo[string])
	n.must(err)
	page := readFile(n.T, "docs/migrating.md")
	for _, name := range names {
		if !strings.Contains(page, "`"+name+"`") {
			n.Errorf("docs/migrating.md doesn't describe %s", name)
		}
	}
}

// turnOnTLS gives both servers a certificate, and then follows docs/security.md.
func (n *newcomer) turnOnTLS(natsConfig string) {
	guide := readFile(n.T, "docs/security.md")
	n.authority.Issue("server")
	n.nats.Terminate()
	n.startNATS(natsConfig + fmt.Sprintf("tls {cert_file: %q, key_file: %q}\n", n.authority.Path("server.pem"), n.authority.Path("server.key")))

	server := n.connect("postgres")
	var rulesPath string
	n.must(server.QueryRow(n.Context(), `show hba_file`).Scan(&rulesPath))
	rules := strings.ReplaceAll(n.findBlock(guide, "text"), "10.0.0.0/8", "samehost") + readFile(n.T, rulesPath)
	n.must(os.WriteFile(rulesPath, []byte(rules), 0o600))
	n.authority.Secure(server, "server")
	testenv.Eventually(n, "Postgres to offer TLS", func() bool {
		return exec.CommandContext(n.Context(), "psql", n.places.Replace("postgres://admin@db/app?sslmode=require"), "-c", "").Run() == nil
	})

	// The last line for a variable counts.
	n.follow(guideStep{
		commands: "cat >> outbox.env <<'END'\n" + n.findBlock(guide, "env") + "END\noutbox-relay doctor\n",
		prints:   []string{"Faults: 0, …"},
	})
}

// repairParkedEvent follows docs/troubleshooting.md for a row with an invalid header.
func (n *newcomer) repairParkedEvent() {
	_, guide, _ := strings.Cut(readFile(n.T, "docs/troubleshooting.md"), "\n## An event is parked\n")
	const asOwner = "psql postgres://owner:secret@db/app "
	n.follow(
		guideStep{commands: "outbox-relay run &\n", prints: []string{"… msg=streaming …"}},
		guideStep{commands: asOwner + `-c "INSERT INTO events (aggregate_type, event_type, payload, headers) VALUES ('a', 'b', '{}', '{\"c d\": 1}')"
			outbox-relay wait` + "\n"},
		guideStep{commands: asOwner + "<<'SQL'\n" + n.findBlock(guide, "sql") + "SQL\n", prints: []string{"event_…the row's header …"}},
		guideStep{commands: asOwner + `-c "UPDATE events SET headers = '{}' WHERE status = 'failed'"` + "\n"},
		guideStep{commands: n.findBlock(guide, "sh"), prints: []string{"published 2", "parked … 0", "Nothing is wrong."}},
		guideStep{commands: "kill $!; wait $!\n"})
}
