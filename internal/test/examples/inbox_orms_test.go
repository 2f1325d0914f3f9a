package examples

// This file tests the inbox in the transactions of ORMs: through the libraries' adapters, and with the SQL alone.

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// ormCases run with each ORM, with or without a library.
var ormCases = map[string]func(*inboxLab){
	"no ack without an effect":  checkNoAckWithoutEffect,
	"kinds of errors":           checkKindsOfErrors,
	"dead letter holds its key": checkDeadLetterHoldsItsKey,
	"deleted or replayed first": checkFollowersOfDeletedAndReplayedLetters,
	"retry is the same event":   checkRetryIsTheSameEvent,
	"set aside":                 checkSetAside,
	"odd headers":               checkOddHeaders,
	"frozen replica":            checkFrozenReplicaFreesItsLocks,
	"second database":           checkSecondDatabase,
	"own schema, serializable":  checkOwnSchemaWithSerializableDefault,
}

// adapterCases need a library.
var adapterCases = map[string]func(*inboxLab){
	"failing key":               checkFailingKeyMovesAside,
	"own key and row versions":  checkOwnKeyAndVersions,
	"handlers get own subjects": checkHandlersGetOnlyTheirSubjects,
	"missing, old and new SQL":  checkVersionsOfSQL,
	"silent failover":           checkSilentFailover,
}

var sqlOnlyCases = map[string]func(*inboxLab){
	"other subjects":          checkOtherSubjects,
	"dropped subject":         func(l *inboxLab) { checkDroppedSubjectReturns(l, l.nats.URL()) },
	"wrong settings":          checkWrongSettings,
	"log of failures":         checkLogOfFailures,
	"messages in flight":      checkSeveralUnacknowledgedMessages,
	"restored database":       checkRestoredDatabase,
	"lost beginning":          checkLostBeginning,
	"ids that can't be saved": checkIDsThatCannotBeSaved,
}

// runORMCases runs the cases and the seeded faults. With a library, they have batches, and the faults have concurrency.
func runORMCases(t *testing.T, programs inboxPrograms) {
	cases := maps.Clone(ormCases)
	variant := trialVariant{nodes: 1, batch: 1, concurrency: 1}
	if programs.isSQLOnly {
		maps.Copy(cases, sqlOnlyCases)
	} else {
		maps.Copy(cases, adapterCases)
		variant = trialVariant{nodes: 1, batch: 5, concurrency: 4}
	}
	for name, check := range cases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			check(newInboxLab(setupWithoutOutbox(t), programs, variant.batch))
		})
	}
	t.Run("faults", func(t *testing.T) { runFaultTrial(t, programs, variant) })
}

func TestInboxAcknowledgesOnlyCommitsOfGORM(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	programs := buildInboxInGo(t)
	checkNoAckWithoutEffect(newInboxLab(setupWithoutOutbox(t), withORM(programs, "gorm", programs.recorder...), 1))
}

func TestORMsInGo(t *testing.T) {
	testenv.Full(t)
	programs := buildInboxInGo(t)
	for name, orm := range map[string]string{"gorm": "gorm", "pgx": "pgx", "pq": "postgres"} {
		t.Run(name, func(t *testing.T) {
			runORMCases(t, withORM(programs, orm, append([]string{"PGSSLMODE=disable"}, programs.recorder...)...))
		})
	}
}

func TestORMsInTypeScript(t *testing.T) {
	testenv.Full(t)
	programs := buildInboxInTypeScript(t)
	recorder := filepath.Join(compileORMsProject(t), "recorder.js")
	for _, orm := range []string{"prisma", "typeorm", "sequelize"} {
		t.Run(orm, func(t *testing.T) { runORMCases(t, withORM(programs, orm, testenv.Program(t, "node"), recorder)) })
	}
}

func TestORMsInPython(t *testing.T) {
	testenv.Full(t)
	for _, orm := range []string{"django", "sqlalchemy"} {
		t.Run(orm, func(t *testing.T) { runORMCases(t, buildInboxInPython(t, orm)) })
	}
	t.Run("dropped subject of a work queue", func(t *testing.T) {
		l := newInboxLab(setupWithoutOutbox(t), buildInboxInPython(t, "sqlalchemy"), 1)
		checkDroppedSubjectReturns(l, l.useNATSProcesses(testenv.OldestNATS, 1, jetstream.WorkQueuePolicy)[0].URL())
	})
	t.Run("faults of a cluster with a work queue", func(t *testing.T) {
		runFaultTrial(t, buildInboxInPython(t, "sqlalchemy"), trialVariant{nodes: 3, retention: jetstream.WorkQueuePolicy, batch: 1, concurrency: 1})
	})
}

func TestORMsInSpring(t *testing.T) {
	testenv.Full(t)
	programs := buildInboxInSpring(t)
	runORMCases(t, programs)
	t.Run("leaf node", func(t *testing.T) { checkLargeMessageBehindALeafNode(newInboxLab(setupWithoutOutbox(t), programs, 1)) })
	t.Run("the example", func(t *testing.T) {
		s := setupWithoutOutbox(t)
		s.exec(`create table mails (id bigserial primary key, order_id bigint)`)
		server := s.sql.Config()
		s.requireExampleWorks(programs, `order_id = 1`, map[string]string{"SPRING_DATASOURCE_USERNAME": server.User,
			"SPRING_DATASOURCE_URL": fmt.Sprintf("jdbc:postgresql://%s:%d/%s", server.Host, server.Port, server.Database)})
	})
}

func TestInboxExamplesInPython(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	python := filepath.Join(findPython(t), "python")
	for orm, args := range map[string][]string{"django": {"-m", "django", "consume"}, "sqlalchemy": {"-m", "with_sqlalchemy"}} {
		t.Run(orm, func(t *testing.T) {
			s := setupWithoutOutbox(t)
			s.exec(`create table mails (id bigserial primary key, payload jsonb)`)
			project := t.TempDir()
			s.must(os.CopyFS(project, os.DirFS(filepath.Join(folder, "python"))))
			s.runShell(project, `mkdir -p shop/management/commands; mv with_django.py shop/management/commands/consume.py`)
			server := s.sql.Config()
			s.writeFile(filepath.Join(project, "settings.py"), fmt.Sprintf(`INSTALLED_APPS = ["shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "HOST": %q, "PORT": %d, "USER": %q, "NAME": %q}}`,
				server.Host, server.Port, server.User, server.Database))
			s.requireExampleWorks(inboxPrograms{email: append([]string{python}, args...)}, `payload = '{"order": 1}'`, map[string]string{
				"PYTHONPATH": project + ":" + installPythonPackages(t), "DJANGO_SETTINGS_MODULE": "settings",
				"DATABASE_URL": strings.Replace(s.url, "postgres:", "postgresql+psycopg:", 1)})
		})
	}
}

// requireExampleWorks sends an event twice, and one that isn't JSON. isMail is the condition for the first one's effect.
func (s *shop) requireExampleWorks(programs inboxPrograms, isMail string, env map[string]string) {
	s.createStream(jetstream.LimitsPolicy)
	s.installInbox()
	for _, event := range [][2]string{{"1", `{"order": 1}`}, {"1", `{"order": 1}`}, {"2", `{`}} {
		s.send(nats.Header{"ce-id": {event[0]}}, event[1])
	}
	p := s.startProgram(programs.email, env)
	s.awaitIdle("email")
	s.require(1, `select count(*) from mails where `+isMail)
	s.requireLetters("2")
	if code := p.Terminate(); code != programs.stopCode {
		s.Errorf("exit code %d", code)
	}
}

func TestManualShowsTheTestedAdapters(t *testing.T) {
	t.Parallel()
	s := &shop{TB: t}
	page := s.readExample("../docs/orms.md")
	for _, file := range []string{"recorder/gorm.go", "orms/prisma-adapter.ts", "orms/typeorm-adapter.ts", "orms/sequelize-adapter.ts", "orms/trace.ts"} {
		if !strings.Contains(page, "\n"+s.readExample("testdata/"+file)+"```") {
			t.Errorf("docs/orms.md doesn't show %s as it is", file)
		}
	}
}

// Each of these handlers writes its effect, and then does something wrong.
func checkNoAckWithoutEffect(l *inboxLab) {
	kinds := []string{"commit", "Commit", "rollback", "Rollback", "ignored error", "hidden rollback", "slow", "panic"}
	if strings.HasSuffix(l.recorder[len(l.recorder)-1], ".js") {
		kinds = append(kinds, "busy")
	}
	p := l.startRecorder("TIMEOUT_MILLIS=1000")
	for i, kind := range kinds {
		id := fmt.Sprint("event_", i)
		l.sendEvent("events.order.placed", id, "ce-type", kind)
		failure := regexp.MustCompile(`(?s)not handled yet.{0,60}` + id)
		testenv.Eventually(l, "two failures of: "+kind, func() bool {
			return len(failure.FindAllString(p.Logs(), -1)) >= 2 || l.readAckFloor() > uint64(i)
		})
		if l.readAckFloor() > uint64(i) || l.count(`select (select count(*) from effects) + count(*) from inbox where event_id = $1`, id) > 0 {
			l.Fatalf("%s: the event is acknowledged, claimed, or has an effect", kind)
		}
		l.exec(`select inbox_set_aside('recorder', $1)`, id)
		l.awaitIdle("recorder")
	}
	l.sendEvent("events.order.placed", "hook", "ce-type", "error after the commit")
	l.sendEvent("events.order.placed", "savepoint", "ce-type", "savepoint")
	l.awaitIdle("recorder")
	l.stop(p)
	l.requireHandled("hook savepoint")
	l.require(len(kinds), `select count(*) from dead_letters`)
}

func (s *shop) readAckFloor() uint64 {
	s.Helper()
	consumer, err := s.js.Consumer(s.Context(), "EVENTS", "recorder")
	s.must(err)
	return consumer.CachedInfo().AckFloor.Stream
}

// Rejections make dead letters, whoever refuses the value. A missing partition and a lost connection don't.
func checkKindsOfErrors(l *inboxLab) {
	l.exec(`create table small (n int); create unique index on effects ((payload ->> 'name'))`)
	l.rejectEffects("checked")
	l.sendPlaced("first checked")
	l.sendEvent("events.order.placed", "first", "ce-id", "duplicate")
	l.sendEvent("events.order.placed", "refused", "ce-type", "refused value")
	l.sendEvent("events.order.placed", "malformed", "ce-type", "malformed")
	p := l.startRecorder()
	l.awaitIdle("recorder")
	l.requireLetters("checked duplicate refused malformed")

	for _, fault := range []struct{ name, cause, cure string }{
		{"partition", `alter table effects rename to saved; create table effects (like saved including defaults) partition by list (number)`,
			`drop table effects; alter table saved rename to effects`},
		{"connection", `alter table effects add constraint cut check (pg_terminate_backend(pg_backend_pid())) not valid`,
			`alter table effects drop constraint cut`},
	} {
		l.exec(fault.cause)
		before := strings.Count(p.Logs(), "not handled yet")
		l.sendPlaced(fault.name)
		testenv.Eventually(l, "five failures", func() bool {
			return strings.Count(p.Logs(), "not handled yet") >= before+5 || l.count(`select count(*) from dead_letters`) > 4
		})
		l.exec(fault.cure)
		l.awaitIdle("recorder")
	}
	l.requireLetters("checked duplicate refused malformed")
	l.requireHandled("first partition connection")
}

// With a library, the adapter installs the SQL. Two processes start together.
func checkOwnSchemaWithSerializableDefault(l *inboxLab) {
	l.exec(`alter database ` + l.sql.Config().Database + ` set default_transaction_isolation = serializable`)
	if l.isSQLOnly {
		l.exec(`set inbox.schema = 'My "inbox"'`)
		l.installInbox()
	}
	variables := []string{`SCHEMA=My "inbox"`, "INSTALL=1"}
	for _, p := range []*testenv.Process{l.launchRecorder(variables...), l.launchRecorder(variables...)} {
		p.WaitLog("consuming")
	}
	l.sendPlaced("1 2 1 3")
	l.requireHandled("1 2 3")
	l.require(3, `select count(*) from "My ""inbox""".inbox`)
}
