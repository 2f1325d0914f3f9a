package examples

import (
	"cmp"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/cache"
)

// frameworkCase is a section of docs/frameworks.md in one set-up.
type frameworkCase struct {
	// section is the heading, and the name of the scaffold. Its default is the case's name.
	section string
	// variable chooses the set-up in steps.sh.
	variable string
	// publicFilter is the file in the section on the schema public that this tool needs there. It is empty for the schema outbox.
	publicFilter string
}

var frameworkCases = map[string]frameworkCase{
	"Django":               {},
	"Rails":                {},
	"Rails, structure.sql": {section: "Rails", variable: "SCHEMA_FORMAT=sql"},
	"Rails, public":        {section: "Rails", publicFilter: "config/initializers/outbox.rb"},
	"Doctrine":             {},
	"Doctrine, public":     {section: "Doctrine", publicFilter: "bootstrap.php"},
	"Prisma":               {},
	"Drizzle":              {},
	"Drizzle, push":        {section: "Drizzle", variable: "DRIZZLE=push"},
	"TypeORM":              {},
	"Sequelize":            {},
	"SQLAlchemy":           {},
	"SQLAlchemy, public":   {section: "SQLAlchemy", publicFilter: "migrations/filters.py"},
	"GORM":                 {},
	"sqlc":                 {},
	"Spring, Flyway":       {section: "Spring Boot", variable: "MIGRATIONS=flyway"},
	"Spring, Liquibase":    {section: "Spring Boot", variable: "MIGRATIONS=liquibase"},
}

// inPublic adapts the page's code to an outbox in the schema public.
var inPublic = strings.NewReplacer("outbox.events", "public.events", `    __table_args__ = {"schema": "outbox"}`+"\n", "")

var eventID = regexp.MustCompile(`event_[0-9A-Z]{26}`)

// findPython returns the folder of an interpreter with Django, SQLAlchemy and Alembic.
func findPython(t testing.TB) string {
	t.Helper()
	prefix, err := cache.CondaPackages(t.Context(), t.Logf, "python=3.13", "django=6", "sqlalchemy=2", "psycopg=3", "alembic=1")
	if err != nil {
		t.Fatal(err)
	}
	return filepath.Join(prefix, "bin")
}

// Each framework runs the code of docs/frameworks.md, as a newcomer would in the first week.
func TestFrameworks(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	cluster := startClusterWithRoles(t)
	findModules := sync.OnceValue(func() string { return nodeModules(t, scaffolds) })
	for name, c := range frameworkCases {
		c.section = cmp.Or(c.section, name)
		var programs []string
		modules := ""
		switch c.section {
		case "Django", "SQLAlchemy":
			programs = append(programs, findPython(t))
		case "Rails":
			testenv.Program(t, "rails")
		case "Doctrine":
			testenv.Program(t, "php")
		case "Spring Boot":
			testenv.Program(t, "mvn")
		case "sqlc":
			programs = append(programs, testenv.SQLCCommand(t))
		case "Prisma", "Drizzle", "TypeORM", "Sequelize":
			modules = findModules()
			programs = append(programs, filepath.Join(modules, ".bin"))
		}
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := newProject(t, cluster, programs...)
			p.assemble(c, modules)
			p.liveFirstWeek(c)
		})
	}
}

// assemble copies the scaffold, and adds the page's code. modules is empty unless the framework needs Node.js.
func (p *project) assemble(c frameworkCase, modules string) {
	p.Helper()
	p.must(os.CopyFS(p.dir, os.DirFS(filepath.Join(scaffolds, c.section))))
	if modules != "" {
		p.copyFiles(scaffolds, "package.json", "tsconfig.json")
		p.must(os.Symlink(modules, filepath.Join(p.dir, "node_modules")))
	}
	if c.section == "GORM" || c.section == "sqlc" {
		p.copyFiles(folder, "go.mod", "go.sum")
	}
	code := p.readCode(c.section)
	if c.publicFilter != "" {
		for name, text := range code {
			code[name] = inPublic.Replace(text)
		}
		code[c.publicFilter] = p.readCode("If the outbox is in public")[c.publicFilter]
	}
	for name, text := range code {
		p.appendTo(name, text)
	}
	if c.variable != "" {
		p.env = append(p.env, c.variable)
	}
}

func (p *project) liveFirstWeek(c frameworkCase) {
	install := p.readCommands("Install the outbox")
	table := "outbox.events"
	if c.publicFilter != "" {
		install = inPublic.Replace(install)
		table = inPublic.Replace(table)
	}

	relayFirst := p.createDatabase()
	p.run(relayFirst, "owner", install)
	p.runStep(relayFirst, "owner", "build && deploy")
	p.requireEventArrives(relayFirst, table)

	applicationFirst := p.createDatabase()
	p.runStep(applicationFirst, "owner", "deploy")
	p.run(applicationFirst, "owner", install)

	before := p.dumpOutbox(applicationFirst)
	p.changeModel()
	output := p.runStep(applicationFirst, "owner", "evolve")
	applicationFirst.require(1, `select count(*) from pg_attribute where attrelid = 'orders'::regclass and attname = 'note'`)
	if p.dumpOutbox(applicationFirst) != before {
		p.Errorf("the next migration has changed the outbox:\n%.6000s", output)
	}
	p.requireEventArrives(applicationFirst, table)

	if output := p.runStep(applicationFirst, "owner", "run_tests"); !eventID.MatchString(output) {
		p.Errorf("the tests have inserted no event:\n%.6000s", output)
	}
	applicationFirst.require(1, `select count(*) from `+table) // the tests have used their own database
}

// requireEventArrives inserts an event as the application's role, and follows it into the stream.
func (p *project) requireEventArrives(s *shop, table string) {
	p.Helper()
	s.require(0, `select count(*) from orders`)
	output := p.runStep(s, "shop", "place")
	relay := s.relay(map[string]string{"OUTBOX_POSTGRES_URL": s.urlOf("relay"), "OUTBOX_TABLE": table, "OUTBOX_SLOT": testenv.SlotName(s, s.url)})
	relay.WaitLog("msg=streaming")
	message := s.messages("EVENTS", 1)[0]
	got := strings.Join([]string{message.Subject(), message.Headers().Get("ce-subject"), string(message.Data()), message.Headers().Get("Nats-Msg-Id")}, " ")
	if want := `events.order.placed 42 {"order": 42} ` + eventID.FindString(output); got != want {
		p.Errorf("the message is %s, want %s", got, want)
	}
	relay.Terminate()
}

func TestFrameworksWithTheirOwnTable(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	p := newProject(t, startClusterWithRoles(t))
	s := p.createDatabase()
	p.run(s, "owner", `psql -c "create table outbox (id serial primary key, aggregate_type text not null, aggregate_id text, event_type text not null,
		payload jsonb not null, created_at timestamptz not null default now(), published_at timestamptz); create index on outbox (published_at);
		revoke all on outbox from shop"`)
	p.run(s, "owner", p.readCommands("With a framework"))
	const insert = `psql -c "insert into outbox (aggregate_type, event_type, payload) values ('order', 'placed', '{}') returning `
	if output, err := p.try(s, "shop", insert+`*"`); err == nil {
		t.Errorf("the application may read all columns without the page's grant: %s", output)
	}
	p.run(s, "shop", insert+`id"`)
	grant := regexp.MustCompile("`(GRANT SELECT .*?)`").FindStringSubmatch(p.readSection("With a framework"))[1]
	p.run(s, "owner", `psql -c "`+grant+`"`)
	p.run(s, "shop", insert+`*"`)
	variables := map[string]string{"OUTBOX_POSTGRES_URL": s.urlOf("relay"), "OUTBOX_ENV_FILE": filepath.Join(p.dir, "outbox.env")}
	s.command(variables, "doctor")
	s.relay(variables).WaitLog("msg=streaming")
	s.messages("EVENTS", 2)
}

// schema.rb has tables, but neither functions nor triggers nor identities.
func TestFrameworksDumpOfRailsIsRepaired(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	testenv.Program(t, "rails")
	p := newProject(t, startClusterWithRoles(t))
	p.assemble(frameworkCase{section: "Rails", publicFilter: "config/initializers/unfiltered.rb"}, "")
	install := inPublic.Replace(p.readCommands("Install the outbox"))
	dumped := p.createDatabase()
	p.run(dumped, "owner", install)
	p.runStep(dumped, "owner", "deploy")

	loaded := p.createDatabase()
	p.runStep(loaded, "owner", "rake db:schema:load")
	if output, err := p.try(loaded, "owner", sharedSteps+"place"); err == nil {
		t.Fatalf("the dump needs no repair: %s", output)
	}
	p.run(loaded, "owner", install)
	p.requireEventArrives(loaded, "events")
}
