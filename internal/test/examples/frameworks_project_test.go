package examples

import (
	"io/fs"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
)

// scaffolds has a small application for each framework, with a table orders. The code of docs/frameworks.md completes it.
//
// Its steps.sh defines the shell functions deploy, evolve, run_tests and place, and can define build. A line that has the word NEXT
// after its comment sign is the change of the model from which evolve makes the next migration.
const scaffolds = "testdata/frameworks"

// sharedSteps comes before each steps.sh.
const sharedSteps = `
build() { :; }
use_test_database() { export PGDATABASE="$TEST_DATABASE" DATABASE_URL="${DATABASE_URL%/*}/$TEST_DATABASE"; }
. ./steps.sh
`

// project is one application in a folder of its own.
type project struct {
	*testing.T
	dir     string
	cluster *pgserver.Cluster
	env     []string
}

// startClusterWithRoles returns a Postgres with the manual's roles. The owner may create databases, as test runners need.
func startClusterWithRoles(t *testing.T) *pgserver.Cluster {
	t.Helper()
	cluster := testenv.OwnPostgres(t, map[string]string{"max_replication_slots": "50"})
	admin := &shop{TB: t, url: cluster.URL("postgres")}
	admin.sql = admin.connect()
	admin.exec(`create role owner login createdb; create role shop login; create role relay login replication`)
	return cluster
}

// newProject returns an empty project. folders have the programs that it needs besides the relay and those of Postgres.
func newProject(t *testing.T, cluster *pgserver.Cluster, folders ...string) *project {
	t.Helper()
	bin := t.TempDir()
	p := &project{T: t, dir: t.TempDir(), cluster: cluster}
	p.must(os.Symlink(testenv.Binary(t, "."), filepath.Join(bin, "outbox-relay")))
	p.env = []string{"PATH=" + strings.Join(append(folders, bin, cluster.Bin(), os.Getenv("PATH")), ":"), "CGO_ENABLED=0"}
	return p
}

func (p *project) must(err error) {
	if err != nil {
		p.Helper()
		p.Fatal(err)
	}
}

// readSection returns the text below a heading of docs/frameworks.md or docs/tables.md.
func (p *project) readSection(heading string) string {
	p.Helper()
	for _, name := range []string{"frameworks.md", "tables.md"} {
		page, err := os.ReadFile(filepath.Join(folder, "..", "docs", name))
		p.must(err)
		if _, section, found := strings.Cut(string(page), "\n## "+heading+"\n"); found {
			section, _, _ = strings.Cut(section, "\n## ")
			return section
		}
	}
	p.Fatalf("the manual has no section %q", heading)
	return ""
}

// fileBlock matches a block of code whose first line is a comment with its file's path.
var fileBlock = regexp.MustCompile("(?ms)^```\\w+\n(?:#|//|--) (\\S+)\n(.*?)^```$")

// readCode returns the section's code by the paths of its files.
func (p *project) readCode(heading string) map[string]string {
	p.Helper()
	files := map[string]string{}
	for _, block := range fileBlock.FindAllStringSubmatch(p.readSection(heading), -1) {
		files[block[1]] = block[2]
	}
	return files
}

// readCommands returns the section's block of shell commands.
func (p *project) readCommands(heading string) string {
	p.Helper()
	block := regexp.MustCompile("(?s)```sh\n(.*?)```").FindStringSubmatch(p.readSection(heading))
	if block == nil {
		p.Fatalf("section %q has no commands", heading)
	}
	return block[1]
}

// appendTo adds text to the end of a file, which it creates if necessary.
func (p *project) appendTo(name, text string) {
	p.Helper()
	path := filepath.Join(p.dir, name)
	p.must(os.MkdirAll(filepath.Dir(path), 0o700))
	existing, _ := os.ReadFile(path)
	p.must(os.WriteFile(path, append(existing, text...), 0o600))
}

// copyFiles copies files of one folder into the project's.
func (p *project) copyFiles(from string, names ...string) {
	p.Helper()
	for _, name := range names {
		text, err := os.ReadFile(filepath.Join(from, name))
		p.must(err)
		p.appendTo(name, string(text))
	}
}

// changeModel uncomments the lines that have the word NEXT.
func (p *project) changeModel() {
	p.Helper()
	next := regexp.MustCompile(`(#|//) NEXT `)
	p.must(filepath.WalkDir(p.dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() || entry.Name() == "shop" { // that is a compiled program
			return err
		}
		text, err := os.ReadFile(path)
		if err != nil || !next.Match(text) {
			return err
		}
		return os.WriteFile(path, next.ReplaceAll(text, nil), 0o600)
	}))
}

// createDatabase returns an empty database of the role owner, with a NATS server. The shop's own connection is a superuser's.
func (p *project) createDatabase() *shop {
	p.Helper()
	s := setupOn(p.T, testenv.Database(p.T, p.cluster))
	name := s.sql.Config().Database
	s.exec(`alter database ` + name + ` owner to owner`)
	s.exec(`alter default privileges for role owner in schema public grant select, insert on tables to shop`)
	s.exec(`create database ` + nameTestDatabase(name) + ` owner owner`)
	return s
}

// nameTestDatabase leaves room for the suffixes of parallel test runners.
func nameTestDatabase(database string) string {
	number, _, _ := strings.Cut(database, "_")
	return number + "_test"
}

// urlOf returns the URL of the shop's database for a role.
func (s *shop) urlOf(role string) string {
	u, err := url.Parse(s.url)
	s.must(err)
	u.User = url.User(role)
	u.RawQuery = ""
	return u.String()
}

// try runs shell commands in the project's folder, with the variables by which frameworks log in to the database as a role.
func (p *project) try(s *shop, role, commands string) (output string, err error) {
	server := s.sql.Config()
	cmd := exec.CommandContext(p.Context(), "sh", "-ec", commands)
	cmd.Dir = p.dir
	cmd.Env = append(os.Environ(), p.env...)
	cmd.Env = append(cmd.Env, "DATABASE_URL="+s.urlOf(role), "OWNER_URL="+s.urlOf("owner"), "TEST_DATABASE="+nameTestDatabase(server.Database),
		"PGHOST="+server.Host, "PGPORT="+strconv.Itoa(int(server.Port)), "PGDATABASE="+server.Database, "PGUSER="+role)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// run is try for commands that must succeed.
func (p *project) run(s *shop, role, commands string) string {
	p.Helper()
	output, err := p.try(s, role, commands)
	if err != nil {
		p.Fatalf("%s: %v\n%.6000s", strings.TrimPrefix(commands, sharedSteps), err, output)
	}
	return output
}

// runStep calls a function of steps.sh.
func (p *project) runStep(s *shop, role, step string) string {
	p.Helper()
	return p.run(s, role, sharedSteps+step)
}

// dumpOutbox returns the definitions of all objects except the application's.
func (p *project) dumpOutbox(s *shop) string {
	p.Helper()
	dump := p.run(s, "postgres", `pg_dump --schema-only --exclude-table 'orders*'`)
	return regexp.MustCompile(`(?m)^\\(un)?restrict .*$`).ReplaceAllString(dump, "")
}
