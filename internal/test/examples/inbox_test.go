package examples

import (
	"cmp"
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/machine"
)

// inboxCases run against the inbox in Go and the one in TypeScript.
var inboxCases = map[string]func(*inboxLab){
	"keys":                      checkKeys,
	"keys from before upgrade":  checkKeysFromBeforeUpgrade,
	"rows with own":             func(l *inboxLab) { checkRowsOfRealRelay(l, "own", "cloudevents") },
	"rows with any":             func(l *inboxLab) { checkRowsOfRealRelay(l, "any", "minimal") },
	"dead letters":              checkDeadLetters,
	"no dead letters in outage": checkOutagesMakeNoDeadLetters,
	"timeout":                   checkTimeoutEndsWorkInPostgres,
	"frozen replica":            checkFrozenReplicaFreesItsLocks,
	"silent failover":           checkSilentFailover,
	"commit that rolls back":    checkCommitThatRollsBack,
	"crashes":                   checkCrashes,
	"recreated consumer":        checkRecreatedConsumer,
	"ids that aren't text":      checkIDsThatAreNotText,
	"keys that 1.1.0 wrote":     checkKeysThatTheCopyWrote,
	"missing, old and new SQL":  checkVersionsOfSQL,
	"handler that ends its tx":  checkHandlerCannotEndTheTransaction,
	"handler that releases":     checkHandlerMayReleaseItsConnection,
	"wrapped error":             checkWrappedMalformed,
	"no subject":                checkAllSubjects,
	"least privileges":          checkLeastPrivileges,
	"dead letter holds its key": checkDeadLetterHoldsItsKey,
	"deleted or replayed first": checkFollowersOfDeletedAndReplayedLetters,
	"own key and row versions":  checkOwnKeyAndVersions,
	"handlers get own subjects": checkHandlersGetOnlyTheirSubjects,
	"failing key":               checkFailingKeyMovesAside,
	"set aside":                 checkSetAside,
	"restored database":         checkRestoredDatabase,
}

// singleInboxCases don't depend on the size of a batch.
var singleInboxCases = map[string]func(*inboxLab){
	"retry is the same event":     checkRetryIsTheSameEvent,
	"letters of another stream":   checkLettersOfAnotherStream,
	"typo at the first start":     checkTypoAtTheFirstStart,
	"overlapping subjects":        checkOverlappingSubjects,
	"second database":             checkSecondDatabase,
	"work queue isn't read again": checkWorkQueueIsNotReadAgain,
	"copy of an idle database":    checkCopyOfAnIdleDatabase,
	"copy that has taken events":  checkCopyThatHasTakenEvents,
	"pruned keys":                 checkPrunedKeys,
	"missing durable consumer":    checkMissingDurableConsumer,
	"writes after a rollback":     checkWritesAfterRollback,
	"values that can't be stored": checkValuesThatCannotBeStored,
	"odd headers":                 checkOddHeaders,
	"limits on pulls":             checkLimitsOnPulls,
	"dropped tables":              checkDroppedTables,
	"panic":                       checkPanic,
	"outage of a service":         checkOutageOfAService,
	"several failing keys":        checkFailingKeysThatFillTheWindow,
	"time limit in order":         checkTimeLimitWithoutConcurrency,
	"full window":                 checkFullWindow,
	"row that comes late":         checkRejectedEventAwaitsItsRow,
	"hung handler":                checkHungHandler,
	"stop with concurrency":       checkStopWithConcurrency,
	"events without keys":         checkEventsWithoutKeys,
	"restore above the floor":     checkRestoreAboveTheFloor,
	"health in metadata":          checkHealthInMetadata,
	"JetStream domain":            checkDomain,
	"lost beginning":              checkLostBeginning,
}

func TestInboxInGo(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	runInboxCases(t, buildInboxInGo(t))
}

func TestInboxInTypeScript(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	runInboxCases(t, buildInboxInTypeScript(t))
}

func runInboxCases(t *testing.T, programs inboxPrograms) {
	for name, check := range inboxCases {
		for _, batch := range []int{1, 10} {
			t.Run(fmt.Sprintf("%s/batch %d", name, batch), func(t *testing.T) {
				t.Parallel()
				check(newInboxLab(setupWithoutOutbox(t), programs, batch))
			})
		}
	}
	for name, check := range singleInboxCases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			check(newInboxLab(setupWithoutOutbox(t), programs, 10))
		})
	}
}

// This case also runs in `make test`. It tests the SQL that the library installs, and not the file.
func TestKeysOfInboxInGo(t *testing.T) {
	t.Parallel()
	l := newInboxLab(setupWithoutOutbox(t), inboxPrograms{email: []string{build(t, "orders"), "email"}}, 10)
	l.exec(`drop function inbox_version, inbox_record`)
	checkKeys(l)
}

// The module's own tests need no server. `./...` leaves them out, since it is a nested module.
func TestInboxModule(t *testing.T) {
	t.Parallel()
	testenv.NotShort(t)
	if _, err := machine.RunGo(t.Context(), inboxFolder, []string{"GOWORK=off"}, "test", "-vet=off", "./..."); err != nil {
		t.Error(err)
	}
}

func TestInboxStoriesInJavaScript(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	if out, err := exec.CommandContext(t.Context(), testenv.Program(t, "node"), "--test",
		filepath.Join(inboxFolder, "test", "stories.test.js"), filepath.Join(inboxFolder, "test", "settings.test.js")).CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// inboxPrograms has the command lines of programs that use the library of one language.
type inboxPrograms struct {
	// installer installs the inbox's SQL. Without one, the test runs the file.
	installer string
	email     []string
	recorder  []string
	// buildReleasedEmail returns the program email of version 1.1.0, which has its own copy of the inbox.
	buildReleasedEmail func(testing.TB) []string
	// buildReleasedRecorder returns the recorder with the library of a release.
	buildReleasedRecorder func(tb testing.TB, commit string) []string
	// isSQLOnly is true for a recorder without a library. It has no batches, reports no outcomes, and installs nothing.
	isSQLOnly bool
	// stopCode is the exit code after SIGTERM.
	stopCode int
}

// lastCopiedInbox is the commit of version 1.1.0.
const lastCopiedInbox = "462289d5"

func buildInboxInGo(t *testing.T) inboxPrograms {
	return inboxPrograms{email: []string{build(t, "orders"), "email"}, recorder: []string{build(t, "testdata/recorder")},
		installer: build(t, "testdata/installer"),
		buildReleasedEmail: func(tb testing.TB) []string {
			return []string{testenv.ReleasedExampleBinary(tb, lastCopiedInbox, "orders"), "email"}
		},
		buildReleasedRecorder: func(tb testing.TB, commit string) []string {
			return []string{testenv.ReleasedExampleBinary(tb, commit, "testdata/recorder")}
		}}
}

func buildInboxInTypeScript(t *testing.T) inboxPrograms {
	node := testenv.Program(t, "node")
	dist := compileTypeScript(t, folder, "node", "testdata/recorder/recorder.ts", "testdata/recorder/record.ts")
	return inboxPrograms{email: []string{node, filepath.Join(dist, "email.js")}, recorder: []string{node, filepath.Join(dist, "recorder.js")},
		buildReleasedEmail: func(tb testing.TB) []string {
			return []string{node, filepath.Join(compileTypeScript(tb, filepath.Join(testenv.ReleaseSource(tb, lastCopiedInbox), "examples"), "node"), "email.js")}
		},
		buildReleasedRecorder: func(tb testing.TB, commit string) []string {
			examples := filepath.Join(testenv.ReleaseSource(tb, commit), "examples")
			return []string{node, filepath.Join(compileTypeScript(tb, examples, "node", "testdata/recorder/recorder.ts"), "recorder.js")}
		}}
}

// forEachInbox runs a test with the library of each language.
func forEachInbox(t *testing.T, test func(*testing.T, inboxPrograms)) {
	for language, build := range map[string]func(*testing.T) inboxPrograms{"go": buildInboxInGo, "typescript": buildInboxInTypeScript} {
		t.Run(language, func(t *testing.T) {
			t.Parallel()
			test(t, build(t))
		})
	}
}

// inboxLab has the servers and the programs of one case.
type inboxLab struct {
	*shop
	inboxPrograms
	// batch is the most events in one transaction of each program.
	batch int
}

func newInboxLab(s *shop, programs inboxPrograms, batch int) *inboxLab {
	s.createStream(jetstream.LimitsPolicy)
	if programs.installer == "" {
		s.installInbox()
	} else if out, err := exec.CommandContext(s.Context(), programs.installer, s.url).CombinedOutput(); err != nil {
		s.Fatalf("%v\n%s", err, out)
	}
	s.exec(s.readExample("orders/tables.sql"))
	s.exec(`alter table mails add number bigserial;
		create table effects (payload jsonb, number bigserial, process text default current_setting('application_name'))`)
	return &inboxLab{shop: s, inboxPrograms: programs, batch: batch}
}

// startProgram adds the lab's batch to the variables, unless env has another.
func (l *inboxLab) startProgram(command []string, env map[string]string) *testenv.Process {
	l.Helper()
	all := map[string]string{"BATCH": fmt.Sprint(l.batch)}
	maps.Copy(all, env)
	return l.shop.startProgram(command, all)
}

func (s *shop) createStream(retention jetstream.RetentionPolicy) {
	s.Helper()
	_, err := s.js.CreateStream(s.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.*.*"}, Retention: retention})
	s.must(err)
}

func (l *inboxLab) startEmail() *testenv.Process {
	l.Helper()
	p := l.startProgram(l.email, nil)
	p.WaitLog("consuming")
	return p
}

// startRecorder takes variables as NAME=value, and waits until the process consumes.
func (l *inboxLab) startRecorder(variables ...string) *testenv.Process {
	l.Helper()
	p := l.launchRecorder(variables...)
	p.WaitLog("consuming")
	return p
}

func (l *inboxLab) launchRecorder(variables ...string) *testenv.Process {
	l.Helper()
	env := map[string]string{}
	for _, variable := range variables {
		name, value, _ := strings.Cut(variable, "=")
		env[name] = value
	}
	return l.startProgram(l.recorder, env)
}

// awaitStream waits until NATS answers for the stream, as after a restart.
func (s *shop) awaitStream() {
	s.Helper()
	testenv.Eventually(s, "the stream", func() bool {
		_, err := s.js.Stream(s.Context(), "EVENTS")
		return err == nil
	})
}

// sendEvent publishes an event whose name is its id, and its payload's member "name". The headers are pairs of a name and a value.
func (s *shop) sendEvent(subject, name string, headers ...string) {
	s.Helper()
	header := nats.Header{"ce-id": {name}}
	for pair := range slices.Chunk(headers, 2) {
		header.Set(pair[0], pair[1])
	}
	_, err := s.js.PublishMsg(s.Context(), &nats.Msg{Subject: subject, Header: header, Data: fmt.Appendf(nil, `{"name": %q}`, name)})
	s.must(err)
}

// sendPlaced publishes an event for each name, with the recorder's default subject.
func (s *shop) sendPlaced(names string) {
	s.Helper()
	for name := range strings.FieldsSeq(names) {
		s.sendEvent("events.order.placed", name)
	}
}

func (s *shop) readText(sql string, args ...any) (text string) {
	s.Helper()
	s.must(s.sql.QueryRow(s.Context(), sql, args...).Scan(&text))
	return text
}

// requireHandled waits for as many effects as there are names, and compares them in the order of their handling.
func (s *shop) requireHandled(want string) {
	s.Helper()
	testenv.Eventually(s, "the effects "+want, func() bool { return s.count(`select count(*) from effects`) >= len(strings.Fields(want)) })
	if got := s.readText(`select coalesce(string_agg(payload ->> 'name', ' ' order by number), '') from effects`); got != want {
		s.Fatalf("effects: %q, want %q", got, want)
	}
}

func (l *inboxLab) stop(p *testenv.Process) {
	l.Helper()
	if code := p.Terminate(); code != l.stopCode {
		l.Errorf("exit code %d", code)
	}
}

// formatOrder returns a payload. The customer can have escapes of JSON.
func formatOrder(number int, customer string) string {
	return fmt.Sprintf(`{"order": %d, "customer": "%s", "product": "cup", "quantity": 1}`, number, customer)
}

// sendOrder publishes order 1 of a customer, whose name is also the event's id.
func (s *shop) sendOrder(customer string) {
	s.Helper()
	s.send(nats.Header{"ce-id": {customer}}, formatOrder(1, customer))
}

// awaitIdle waits until the durable consumer has acknowledged all messages.
func (s *shop) awaitIdle(name string) {
	s.Helper()
	testenv.Eventually(s, name+" to finish the stream", func() bool {
		stream, streamErr := s.js.Stream(s.Context(), "EVENTS")
		consumer, err := s.js.Consumer(s.Context(), "EVENTS", name)
		return cmp.Or(streamErr, err) == nil && consumer.CachedInfo().NumAckPending == 0 &&
			consumer.CachedInfo().Delivered.Stream == stream.CachedInfo().State.LastSeq
	})
}

func (s *shop) awaitCount(n int, sql string) {
	s.Helper()
	testenv.Eventually(s, fmt.Sprintf("%d from: %s", n, sql), func() bool { return s.count(sql) == n })
}

// readMails returns the recipients of an order's mails, in the order of their handling.
func (l *inboxLab) readMails(order int) (recipients string) {
	l.Helper()
	l.must(l.sql.QueryRow(l.Context(), `select coalesce(string_agg(recipient, ' ' order by number), '') from mails where order_id = $1`, order).Scan(&recipients))
	return recipients
}

// requireMails waits for the consumer, and then compares the mails of order 1.
func (l *inboxLab) requireMails(want string) {
	l.Helper()
	l.awaitIdle("email")
	if got := l.readMails(1); got != want {
		l.Errorf("mails: %q, want %q", got, want)
	}
}

// readStreamAgain stops the replicas, deletes their durable consumer, and waits until a new process has read the whole stream.
func (l *inboxLab) readStreamAgain(replicas ...*testenv.Process) {
	l.Helper()
	for _, p := range replicas {
		l.stop(p)
	}
	l.must(l.js.DeleteConsumer(l.Context(), "EVENTS", "email"))
	l.startEmail()
	l.awaitIdle("email")
}
