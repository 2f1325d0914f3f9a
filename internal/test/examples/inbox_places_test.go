package examples

// This file tests what happens if NATS's acks and the consumer's database can disagree.

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
)

const stopMessage = "stopped until an operator decides"

// dumpDatabase returns the path of a backup.
func (s *shop) dumpDatabase(cluster *pgserver.Cluster) string {
	s.Helper()
	path := filepath.Join(s.TempDir(), "backup.sql")
	s.runPostgresProgram(cluster, "pg_dump", "--file", path)
	return path
}

func (s *shop) restoreDatabase(cluster *pgserver.Cluster, backup string) {
	s.Helper()
	s.runPostgresProgram(cluster, "psql", "-X", "-v", "ON_ERROR_STOP=1", "-c", "drop schema public cascade; create schema public", "--file", backup)
}

func (s *shop) runPostgresProgram(cluster *pgserver.Cluster, name string, args ...string) {
	s.Helper()
	if out, err := exec.CommandContext(s.Context(), testenv.PostgresProgram(s, cluster, name), append(args, "--dbname", s.url)...).CombinedOutput(); err != nil {
		s.Fatalf("%s: %v\n%s", name, err, out)
	}
}

// runPrintedStatement waits until the process has stopped, and runs the statement with this function that it has printed.
func (s *shop) runPrintedStatement(p *testenv.Process, function string) {
	s.Helper()
	p.WaitLog(function)
	statement := regexp.MustCompile(`select \w+\.` + function + `\(.*?\);`).FindString(p.Logs())
	s.exec(strings.ReplaceAll(statement, `\'`, `'`))
}

func checkRestoredDatabase(l *inboxLab) {
	cluster := testenv.Postgres(l)
	var sent []string
	handle := func(names string) {
		p := l.startRecorder()
		l.sendPlaced(names)
		l.sendEvent("events.user.created", "skipped")
		sent = append(sent, names)
		// NATS counts an event as pending only some time after the publish, so its counts alone can end the wait too soon.
		l.requireHandled(strings.Join(sent, " "))
		testenv.Eventually(l, "the acks", func() bool {
			consumer, err := l.js.Consumer(l.Context(), "EVENTS", "recorder")
			return err == nil && consumer.CachedInfo().NumAckPending == 0 && consumer.CachedInfo().NumPending == 0
		})
		l.stop(p)
	}
	handle("1 2")
	// A restore that loses nothing stops nothing.
	l.restoreDatabase(cluster, l.dumpDatabase(cluster))
	handle("3")
	backup := l.dumpDatabase(cluster)
	handle("4 5")

	l.restoreDatabase(cluster, backup)
	l.sendPlaced("6")
	p := l.launchRecorder()
	p.WaitLog(stopMessage)
	l.requireHandled("1 2 3")
	l.runPrintedStatement(p, "inbox_read_again")
	l.requireHandled("1 2 3 4 5 6")
	l.awaitIdle("recorder")
	l.stop(p)

	// The backup doesn't know the durable consumer that was created again.
	l.restoreDatabase(cluster, backup)
	l.sendPlaced("7")
	l.runPrintedStatement(l.launchRecorder(), "inbox_continue")
	l.requireHandled("1 2 3 7")
	if _, err := l.sql.Exec(l.Context(), `select inbox_continue('EVENTS', 'recorder')`); err == nil {
		l.Error("a durable consumer that runs can be told to continue")
	}
}

func checkWorkQueueIsNotReadAgain(l *inboxLab) {
	l.must(l.js.DeleteStream(l.Context(), "EVENTS"))
	l.createStream(jetstream.WorkQueuePolicy)
	p := l.startRecorder()
	l.exec(`select inbox_read_again('EVENTS', 'recorder')`)
	l.runPrintedStatement(p, "inbox_continue")
	l.sendPlaced("1")
	l.requireHandled("1")
}

func TestInboxPrintsTheCommandIfItMayNotGoBack(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	forEachInbox(t, func(t *testing.T, programs inboxPrograms) {
		l := newInboxLab(setupWithoutOutbox(t), programs, 1)
		denied := &server.Permissions{Publish: &server.SubjectPermission{Deny: []string{"$JS.API.CONSUMER.DELETE.>"}}}
		l.nats.RestartWith(func(o *server.Options) {
			o.Users = []*server.User{{Username: "test"}, {Username: "consumer", Password: "secret", Permissions: denied}}
			o.NoAuthUser = "test"
		})
		l.awaitStream()
		natsURL := "NATS_URL=" + strings.Replace(l.nats.URL(), "//", "//consumer:secret@", 1)
		l.sendPlaced("1")
		l.stop(l.startRecorder(natsURL, "SUBJECTS=events.order.plcaed"))
		l.launchRecorder(natsURL).WaitLog("nats consumer rm EVENTS recorder --force")
		l.requireHandled("")
		l.must(l.js.DeleteConsumer(l.Context(), "EVENTS", "recorder"))
		l.requireHandled("1")
	})
}

func checkSecondDatabase(l *inboxLab) {
	first := l.startRecorder()
	l.sendPlaced("1")
	l.requireHandled("1")

	other := newInboxLab(setupWithoutOutbox(l), l.inboxPrograms, l.batch)
	second := other.launchRecorder("NATS_URL=" + l.nats.URL())
	second.WaitLog("belongs to another database")
	l.sendPlaced("2 3")
	l.requireHandled("1 2 3")
	other.requireHandled("")

	other.runPrintedStatement(second, "inbox_read_again")
	other.requireHandled("1 2 3")
	first.WaitLog("belongs to another database")
}

// copyDatabase returns a lab with a copy of the database, and the same NATS server.
func (l *inboxLab) copyDatabase() *inboxLab {
	cluster := testenv.Postgres(l)
	other := &inboxLab{shop: setupWithoutOutbox(l), inboxPrograms: l.inboxPrograms, batch: l.batch}
	other.restoreDatabase(cluster, l.dumpDatabase(cluster))
	return other
}

func checkCopyOfAnIdleDatabase(l *inboxLab) {
	original := l.startRecorder()
	l.sendPlaced("1")
	l.awaitIdle("recorder")
	other := l.copyDatabase()
	p := other.launchRecorder("NATS_URL=" + l.nats.URL())
	p.WaitLog("If this database is a copy")
	l.sendPlaced("2 3 4")
	l.requireHandled("1 2 3 4")
	p.WaitLog(stopMessage)
	other.requireHandled("1")
	if strings.Contains(original.Logs(), "copy") {
		l.Error("the original has a false alarm")
	}
}

// The copy starts while the original is frozen. The inserted place is that of a newer event, which the original can get before its
// next check.
func checkCopyThatHasTakenEvents(l *inboxLab) {
	original := l.startRecorder()
	l.sendPlaced("1")
	l.awaitIdle("recorder")
	other := l.copyDatabase()
	original.Freeze()
	p := other.startRecorder("NATS_URL=" + l.nats.URL())
	l.sendPlaced("2 3")
	other.requireHandled("1 2 3")
	l.awaitIdle("recorder")
	l.stop(p)
	l.exec(`insert into inbox_places (durable, sequence, handled, delivery) select id, 4, '{4}', 4 from inbox_durables`)
	original.Thaw()
	l.runPrintedStatement(original, "inbox_read_again")
	l.requireHandled("1 2 3")
}

func checkPrunedKeys(l *inboxLab) {
	p := l.startRecorder()
	l.sendPlaced("1 2")
	l.requireHandled("1 2")
	cutoff := l.readText(`select now()::text`)
	l.sendPlaced("3 4 2")
	l.awaitIdle("recorder")
	l.stop(p)
	l.require(1, `select inbox_prune(now() - $1::text::timestamptz)`, cutoff) // 2 has come again since

	// As in docs/dead-letters.md, event 3 is to be repeated.
	l.exec(`delete from inbox where event_id = '3'`)
	l.must(l.js.DeleteConsumer(l.Context(), "EVENTS", "recorder"))
	p = l.startRecorder()
	l.sendPlaced("5")
	l.requireHandled("1 2 3 4 3 5")

	// A new stream uses the same sequences for other events.
	l.stop(p)
	l.exec(`select inbox_prune('0')`)
	l.must(l.js.DeleteStream(l.Context(), "EVENTS"))
	l.createStream(jetstream.LimitsPolicy)
	l.sendPlaced("6")
	l.startRecorder()
	l.requireHandled("1 2 3 4 3 5 6")
}

// NATS deletes a durable consumer after an inactive threshold. The program passes the present time as its start.
func checkMissingDurableConsumer(l *inboxLab) {
	l.sendPlaced("too-old")
	for _, names := range []string{"1", "1 2"} { // before and after the first effect
		p := l.startRecorder("FROM_NOW=1")
		l.must(l.js.DeleteConsumer(l.Context(), "EVENTS", "recorder"))
		if p.Wait(patience) == 0 {
			l.Error("exit code 0 after the durable consumer was deleted")
		}
		l.sendPlaced(names)
		p = l.startRecorder("FROM_NOW=1")
		l.requireHandled(names)
		l.stop(p)
	}
}

func TestInboxFlushesBeforeItAcknowledges(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	cluster := testenv.OwnPostgres(t, map[string]string{"synchronous_commit": "off", "wal_writer_delay": "10s", "wal_writer_flush_after": "1GB"})
	l := newInboxLab(setupOn(t, cluster.URL("postgres")), buildInboxInGo(t), 1)
	p := l.startRecorder()
	crash := func() {
		l.must(cluster.Stop(t.Context(), pgserver.Immediate))
		l.must(cluster.Restart(t.Context()))
		l.sql = l.connect()
	}
	l.exec(`checkpoint`)
	l.sendPlaced("1 2 3")
	l.awaitIdle("recorder")
	crash()
	l.require(3, `select count(*) from effects`)
	l.sendPlaced("4")
	l.requireHandled("1 2 3 4")
	l.stop(p)

	// The functions for other languages do the same.
	for i, call := range []string{`inbox_claim('other', 'ce-id: 1')`, `inbox_dead_letter('other', '', 'no id', '', '')`} {
		l.exec(`select ` + call)
		crash()
		l.require(i+1, `select (select count(*) from inbox where consumer = 'other') + (select count(*) from dead_letters)`)
	}
}

// awaitAbsentStandby has synchronous commits wait for a standby that doesn't exist, until end is called.
func (s *shop) awaitAbsentStandby() (end func()) {
	s.Helper()
	configure := func(statements ...string) {
		for _, statement := range append(statements, `select pg_reload_conf()`) {
			s.exec(statement)
		}
	}
	configure(`alter system set synchronous_standby_names = 'absent'`, `alter system set synchronous_commit = on`)
	return func() {
		configure(`alter system reset synchronous_standby_names`, `alter system reset synchronous_commit`)
	}
}

// The first commit is visible although the standby lacks it, since its client has given up.
func TestInboxRepeatWaitsForTheStandby(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	forEachInbox(t, func(t *testing.T, programs inboxPrograms) {
		l := newInboxLab(setupOn(t, testenv.OwnPostgres(t, nil).URL("postgres")), programs, 1)
		p := l.startRecorder("TIMEOUT_MILLIS=1000")
		end := l.awaitAbsentStandby()
		const waiting = `from pg_stat_activity where wait_event = 'SyncRep'`
		other := l.connect()
		commitAndAwaitWait := func(sql string) {
			go func() { _, _ = other.Exec(context.WithoutCancel(t.Context()), sql, pgx.QueryExecModeSimpleProtocol) }()
			l.awaitCount(1, fmt.Sprint(`select count(*) `, waiting, ` and pid = `, other.PgConn().PID()))
		}
		testenv.Eventually(t, "the setting", func() bool { return l.readText(`show synchronous_standby_names`) != "" })
		l.exec(`set synchronous_commit = local; select inbox_claim('recorder', 'ce-id: 1')`)
		handledAt := l.readText(`select handled_at::text from inbox`)

		commitAndAwaitWait(`select inbox_claim('recorder', 'ce-id: 1')`)
		l.exec(`select pg_terminate_backend($1)`, other.PgConn().PID())
		l.sendPlaced("1")
		l.awaitFailures(p, 2)
		consumer, err := l.js.Consumer(t.Context(), "EVENTS", "recorder")
		l.must(err)
		if floor := consumer.CachedInfo().AckFloor.Consumer; floor != 0 {
			t.Errorf("the repeat is acknowledged: the floor is %d", floor)
		}
		end()
		l.awaitIdle("recorder")
		l.require(1, `select count(*) from inbox where handled_at::text = $1`, handledAt)
	})
}

// The standby lacks the last commits, whose messages are acknowledged. The process's pool reconnects to it.
func TestInboxAfterFailoverOfItsDatabase(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	forEachInbox(t, func(t *testing.T, programs inboxPrograms) {
		primary := testenv.OwnPostgres(t, nil)
		l := newInboxLab(setupOn(t, primary.URL("postgres")), programs, 20)
		proxy := testenv.NewProxy(t, fmt.Sprint("127.0.0.1:", primary.Port()))
		p := l.startRecorder("DATABASE_URL=postgres://postgres@"+proxy.Addr()+"/postgres", "QUIET=1")
		l.sendNumbered(1, 200, 0)
		l.requireNumberedEffects(200)
		l.must(primary.Stop(t.Context(), pgserver.Fast))
		standby := testenv.CopyPostgres(t, primary, "standby.signal", nil)
		l.must(primary.Restart(t.Context()))
		l.must(standby.Restart(t.Context()))
		l.sendNumbered(201, 300, 0)
		l.awaitIdle("recorder")

		l.url = standby.URL("postgres")
		l.sql = l.connect()
		l.exec(`select pg_promote()`)
		proxy.Redirect(fmt.Sprint("127.0.0.1:", standby.Port()))
		l.must(primary.Stop(t.Context(), pgserver.Immediate))
		l.sendNumbered(301, 400, 0)
		p.WaitLog("messages 201 to 300")
		l.require(200, `select count(*) from effects`)
		l.runPrintedStatement(p, "inbox_read_again")
		l.requireNumberedEffects(400)
	})
}

// Release 1.2.0 fills the tables. Its role has only the grants of its manual.
func TestInboxOpensTheTablesOf120(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	forEachInbox(t, func(t *testing.T, programs inboxPrograms) {
		cluster := testenv.OwnPostgres(t, nil)
		l := newInboxLab(setupOn(t, cluster.URL("postgres")), programs, 1)
		l.exec(`drop schema public cascade; create schema public; create table effects (payload jsonb, number bigserial)`)
		l.runPostgresProgram(cluster, "psql", "-X", "-v", "ON_ERROR_STOP=1", "--file", filepath.Join(testenv.ReleaseSource(t, testenv.Commit120), "inbox", "inbox.sql"))
		l.exec(`create role email login; grant usage on schema public to email; grant select, insert, update on inbox, inbox_leases, dead_letters to email;
			grant delete on dead_letters to email; grant insert on effects to email; grant usage on effects_number_seq to email`)
		asEmail := map[string]string{"DATABASE_URL": strings.Replace(l.url, "postgres@", "email@", 1)}
		released := programs.buildReleasedRecorder(t, testenv.Commit120)
		old := l.startProgram(released, asEmail)
		l.rejectEffects("a2")
		l.sendOfAggregates("a1 a2 a3")
		l.requireHandled("a1 a3")
		if p := l.startProgram(l.recorder, asEmail); p.Wait(patience) == 0 || !strings.Contains(p.Logs(), "inbox.sql") {
			t.Error("the error doesn't say what to run")
		}

		l.installInbox()
		l.sendOfAggregates("a4")
		l.requireHandled("a1 a3 a4")
		current := l.startProgram(l.recorder, asEmail)
		current.WaitLog("consuming")
		l.stop(old)
		l.sendOfAggregates("a1 a5")
		l.requireHandled("a1 a3 a4 a5")
		l.rejectEffects("")
		l.exec(`update dead_letters set retry = true`)
		l.requireHandled("a1 a3 a4 a5 a2")

		// During a rollback, events are acknowledged without a place, and Postgres restarts.
		l.stop(current)
		old = l.startProgram(released, asEmail)
		l.sendOfAggregates("a6")
		l.awaitIdle("recorder")
		l.stop(old)
		l.must(cluster.Stop(t.Context(), pgserver.Fast))
		l.must(cluster.Restart(t.Context()))
		l.sql = l.connect()
		l.startProgram(l.recorder, asEmail)
		l.sendOfAggregates("a7")
		l.requireHandled("a1 a3 a4 a5 a2 a6 a7")
	})
}
