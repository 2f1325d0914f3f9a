package examples

import (
	"crypto/rand"
	"fmt"
	"net/url"
	"strings"
	"syscall"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// On a work queue, a dead letter is the only copy of its message.
func checkDeadLetters(l *inboxLab) {
	l.must(l.js.DeleteStream(l.Context(), "EVENTS"))
	l.createStream(jetstream.WorkQueuePolicy)
	l.exec(`alter table mails alter recipient type varchar(5), alter order_id type int, add constraint one_mail unique (recipient) initially deferred`)
	l.startEmail()
	var longID strings.Builder
	for range 200 {
		longID.WriteString(rand.Text())
	}
	poison := []struct{ id, payload string }{
		{"too-long", formatOrder(1, "Barbara") + strings.Repeat(" ", 900_000)},
		{"too-large", formatOrder(1<<40, "Cy")},
		{"nul", formatOrder(1, `D\u0000`)},
		{"fails-at-commit", formatOrder(1, "Ada")},
		{"no-customer", `{"order": 1}`},
		{"no-json", "\x00\xff"},
		{"empty", ""},
		{"", formatOrder(1, "Eve")},
		{longID.String(), formatOrder(1, "Fay")},
	}
	l.sendOrder("Ada")
	for _, p := range poison {
		l.send(nats.Header{"ce-id": {p.id}}, p.payload)
	}
	l.send(nats.Header{"ce-id": {"empty"}}, "")
	l.send(nats.Header{"ce-id": {"empty"}, "Outbox-Replay": {"early"}}, "")
	l.sendOrder("Zoe")
	l.requireMails("Ada Zoe")
	for _, p := range poison {
		l.require(1, `select count(*) from dead_letters where payload = $1 and error <> ''`, []byte(p.payload))
	}

	l.startEmail()
	l.exec(`alter table mails alter recipient type text`)
	l.exec(`update dead_letters set retry = true, error = ''`)
	l.awaitCount(0, `select count(*) from dead_letters where retry`)
	l.require(len(poison)-1, `select count(*) from dead_letters where error <> ''`)
	l.send(nats.Header{"ce-id": {"too-long"}, "Outbox-Replay": {"late"}}, poison[0].payload)
	for range 2 {
		l.send(nats.Header{"ce-id": {"nul"}, "Outbox-Replay": {"corrected"}}, formatOrder(1, "Dan"))
	}
	l.requireMails("Ada Zoe Barbara Dan")
	l.require(len(poison)-2, `select count(*) from dead_letters`)
}

// awaitFailures waits for n more failed attempts.
func (l *inboxLab) awaitFailures(p *testenv.Process, n int) {
	l.Helper()
	before := strings.Count(p.Logs(), "not handled yet")
	testenv.Eventually(l, "failed attempts", func() bool {
		return strings.Count(p.Logs(), "not handled yet") >= before+n || strings.Contains(p.Logs(), "never handled")
	})
}

// Each fault lasts five attempts, enough to make a dead letter if it were mistaken for a rejection.
func checkOutagesMakeNoDeadLetters(l *inboxLab) {
	// After the outages, Postgres rejects the first event once, as in a race with another writer.
	l.exec(`create sequence attempts; alter table mails add check (nextval('attempts') > 1)`)
	p := l.startEmail()
	for _, fault := range []struct{ name, cause, cure string }{
		{"table", `alter table mails rename to saved`, `alter table saved rename to mails`},
		{"partition", `alter table mails rename to saved; create table mails (like saved) partition by list (order_id)`,
			`drop table mails; alter table saved rename to mails`},
		{"connection", `alter table mails add constraint cut check (pg_terminate_backend(pg_backend_pid())) not valid`, `alter table mails drop constraint cut`},
	} {
		l.exec(fault.cause)
		l.sendOrder(fault.name)
		l.awaitFailures(p, 5)
		l.exec(fault.cure)
		l.awaitIdle("email")
	}
	l.require(0, `select count(*) from dead_letters`)

	l.exec(`alter table dead_letters add constraint closed check (false)`)
	l.send(nats.Header{"ce-id": {"malformed"}}, "{")
	l.sendOrder("later")
	p.WaitLog("its dead letter can't be saved")
	l.exec(`alter table dead_letters drop constraint closed`)
	l.requireMails("table partition connection later")
	l.require(1, `select count(*) from dead_letters`)
}

func checkTimeoutEndsWorkInPostgres(l *inboxLab) {
	p := l.startProgram(l.recorder, map[string]string{"TIMEOUT_MILLIS": "500", "PGAPPNAME": "recorder"})
	release := l.hold("effects", func() { l.sendOrder("Ada") })
	l.awaitFailures(p, 5)
	p.Kill()
	l.awaitCount(0, `select count(*) from pg_stat_activity where datname = current_database() and application_name = 'recorder'`)
	release()

	l.startProgram(l.recorder, map[string]string{"TIMEOUT_MILLIS": "3000"})
	l.awaitIdle("recorder")
	l.require(1, `select count(*) from effects`)
	consumer, err := l.js.Consumer(l.Context(), "EVENTS", "recorder")
	l.must(err)
	if wait := consumer.CachedInfo().Config.AckWait; wait.Seconds() != 4 {
		l.Errorf("NATS redelivers after %s, want a second more than the timeout", wait)
	}
}

func checkFrozenReplicaFreesItsLocks(l *inboxLab) {
	env := map[string]string{"TIMEOUT_MILLIS": "2000"}
	frozen := l.startProgram(l.recorder, env)
	release := l.hold("effects", func() { l.sendOrder("Ada") })
	frozen.Freeze()
	release()
	other := l.startProgram(l.recorder, env)
	l.awaitIdle("recorder")
	other.Kill()
	frozen.Thaw()
	l.sendOrder("Ben")
	l.awaitIdle("recorder")
	l.require(2, `select count(*) from effects`)
}

// A connection that no longer passes anything is replaced.
func checkSilentFailover(l *inboxLab) {
	address, err := url.Parse(l.url)
	l.must(err)
	proxy := testenv.NewProxy(l, address.Host)
	address.Host = proxy.Addr()
	l.startProgram(l.recorder, map[string]string{"DATABASE_URL": address.String(), "TIMEOUT_MILLIS": "2000"})
	l.sendOrder("Ada")
	l.awaitIdle("recorder")
	proxy.Strand()
	l.sendOrder("Ben")
	l.awaitIdle("recorder")
	l.require(2, `select count(*) from effects`)
}

// The handler ignores an error of Postgres, so its commit rolls back. That must not be acknowledged.
func checkCommitThatRollsBack(l *inboxLab) {
	l.exec(`create unique index one_row on effects ((true)); insert into effects values ('{}')`)
	l.sendOrder("Ada")
	l.startProgram(l.recorder, nil).WaitLog("not handled yet")
	l.exec(`drop index one_row`)
	l.awaitIdle("recorder")
	l.require(2, `select count(*) from effects`)
}

func checkCrashes(l *inboxLab) {
	p := l.startEmail()
	release := l.hold("mails", func() { l.sendOrder("stopped") })
	p.Signal(syscall.SIGTERM)
	release()
	if code := p.Wait(patience); code != 0 {
		l.Errorf("exit code %d", code)
	}
	l.requireMails("stopped")

	env := map[string]string{"TIMEOUT_MILLIS": "3000"}
	beforeCommit := l.startProgram(l.recorder, env)
	release = l.hold("effects", func() {})
	beforeCommit.Kill()
	release()

	// NATS is down at the commit, so the ack is lost.
	var beforeAck *testenv.Process
	release = l.hold("effects", func() { beforeAck = l.startProgram(l.recorder, map[string]string{"TIMEOUT_MILLIS": "5000"}) })
	l.nats.Stop()
	release()
	l.awaitCount(1, `select count(*) from effects`)
	beforeAck.Kill()
	l.nats.Restart()
	l.startProgram(l.recorder, env).WaitLog("outcome")
	l.awaitIdle("recorder")
	l.require(1, `select count(*) from effects`)
}

// createConsumerAt follows the remedies of consumer_ahead and consumer_unmatched, with settings that don't suit an inbox.
func (s *shop) createConsumerAt(name string, sequence uint64) jetstream.Consumer {
	s.Helper()
	consumer, err := s.js.CreateConsumer(s.Context(), "EVENTS", jetstream.ConsumerConfig{Durable: name, MaxDeliver: 3, MaxWaiting: 7,
		FilterSubjects: []string{"events.order.placed", "events.sale.placed"}, DeliverPolicy: jetstream.DeliverByStartSequencePolicy, OptStartSeq: sequence})
	s.must(err)
	return consumer
}

func checkRecreatedConsumer(l *inboxLab) {
	l.sendOrder("Ada")
	l.sendOrder("Ben")
	consumer := l.createConsumerAt("email", 2)
	p := l.startEmail()
	l.requireMails("Ben")
	info, err := consumer.Info(l.Context())
	l.must(err)
	if c := info.Config; c.MaxAckPending != 2*l.batch-1 || c.MaxDeliver != -1 || len(c.FilterSubjects) != 2 {
		l.Errorf("the consumer's settings: %+v", c)
	}

	l.must(l.js.DeleteConsumer(l.Context(), "EVENTS", "email"))
	l.createConsumerAt("email", 2)
	if p.Wait(patience) == 0 {
		l.Error("exit code 0 after the consumer was replaced")
	}

	// The first durable consumer began at the second message, and so does the next.
	l.exec(`truncate inbox, mails`)
	l.readStreamAgain()
	l.requireMails("Ben")
}

func checkWrappedMalformed(l *inboxLab) {
	l.send(nats.Header{"ce-id": {"1"}, "ce-type": {"malformed"}}, `{}`)
	l.send(nats.Header{"ce-id": {"2"}}, `{}`)
	l.startProgram(l.recorder, nil)
	l.awaitCount(1, `select count(*) from effects`)
	l.require(1, `select count(*) from dead_letters where event_id = '1' and error like '%check the type%'`)
}

// Without a subject, the second start finds the filter as it wants it.
func checkAllSubjects(l *inboxLab) {
	for n := 1; n <= 2; n++ {
		_, err := l.js.PublishMsg(l.Context(), &nats.Msg{Subject: "events.user.created", Header: nats.Header{"ce-id": {fmt.Sprint(n)}}, Data: []byte(`{}`)})
		l.must(err)
		p := l.startProgram(l.recorder, map[string]string{"ALL_SUBJECTS": "1"})
		l.awaitCount(n, `select count(*) from effects`)
		l.stop(p)
		if strings.Contains(p.Logs(), "filters") {
			l.Errorf("start %d changes the filters", n)
		}
	}
}

// An ORM's transaction() commits or rolls back. A commit would keep the claims of a whole batch, and a rollback would undo its effects.
func checkHandlerCannotEndTheTransaction(l *inboxLab) {
	for _, statement := range []string{"commit", "Commit", "rollback"} {
		l.exec(`truncate effects, inbox`)
		l.must(l.js.DeleteStream(l.Context(), "EVENTS"))
		l.createStream(jetstream.LimitsPolicy)
		l.sendNumbered(1, 8, 0)
		l.send(nats.Header{"ce-id": {"9"}, "ce-type": {statement}}, `{"n": 9}`)
		l.sendNumbered(10, 20, 0)
		p := l.startProgram(l.recorder, nil)
		p.WaitLog("not handled yet")
		l.stop(p)
		l.require(8, `select count(*) from inbox`)
		l.require(8, `select count(*) from effects`)
		if !strings.Contains(p.Logs(), "the handler must not") {
			l.Errorf("the log doesn't explain the %s", statement)
		}
	}
}

// Kysely releases the connection after each query. In Go, a transaction has no such method.
func checkHandlerMayReleaseItsConnection(l *inboxLab) {
	l.send(nats.Header{"ce-id": {"1"}, "ce-type": {"released"}}, `{"n": 1}`)
	l.sendNumbered(2, 3, 0)
	l.startProgram(l.recorder, nil)
	l.requireNumberedEffects(3)
}

// After a rollback, each statement would commit by itself, at every attempt.
func checkWritesAfterRollback(l *inboxLab) {
	for _, kind := range []string{"insert after a rollback", "insert after a failed commit"} {
		l.must(l.js.DeleteStream(l.Context(), "EVENTS"))
		l.createStream(jetstream.LimitsPolicy)
		l.sendEvent("events.order.placed", "odd", "ce-type", kind)
		p := l.startRecorder()
		l.awaitFailures(p, 2)
		l.stop(p)
		l.require(0, `select count(*) from effects`)
		if !strings.Contains(p.Logs(), "the handler must not end its transaction") {
			l.Errorf("the log doesn't explain the %s", kind)
		}
	}
}

func checkValuesThatCannotBeStored(l *inboxLab) {
	l.exec(`create table small (n int)`)
	kinds := []string{"NUL in the statement", "too large for COPY", "too large for a batch"}
	for _, kind := range kinds {
		l.sendEvent("events.order.placed", kind, "ce-type", kind)
	}
	l.sendPlaced("later")
	l.startRecorder()
	l.requireHandled("later")
	l.require(len(kinds), `select count(*) from dead_letters`)
}

func checkPanic(l *inboxLab) {
	l.sendEvent("events.order.placed", "event_7", "ce-type", "panic")
	p := l.startRecorder()
	l.awaitFailures(p, 2)
	l.stop(p)
	if !strings.Contains(p.Logs(), "event_7") || !strings.Contains(p.Logs(), "a bug") {
		l.Error("the log lacks the event or the cause")
	}
}
