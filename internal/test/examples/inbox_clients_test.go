package examples

// This file tests what the SQL decides for a client without a library.

import (
	"crypto/rand"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

func checkOtherSubjects(l *inboxLab) {
	const both = "SUBJECTS=events.order.placed events.user.created"
	// A typo at the first start loses nothing.
	l.sendPlaced("1")
	l.stop(l.startRecorder("SUBJECTS=events.order.plcaed"))
	if p := l.launchRecorder(); p.Wait(patience) == 0 || !strings.Contains(p.Logs(), "has the subjects events.order.plcaed, and this process has events.order.placed") {
		l.Fatal("the process doesn't end with the remedy")
	}
	old := l.startRecorder("OLD_SUBJECTS=events.order.plcaed")
	l.requireHandled("1")

	// A new subject counts while the old process still runs.
	next := l.startRecorder(both, "OLD_SUBJECTS=events.order.placed events.order.plcaed")
	for _, name := range []string{"2", "4"} {
		l.sendEvent("events.user.created", name)
		l.sendPlaced(name + "b")
	}
	l.requireHandled("1 2 2b 4 4b")
	l.stop(old)

	// Somebody changes the filters of the running consumer.
	consumer, err := l.js.Consumer(l.Context(), "EVENTS", "recorder")
	l.must(err)
	config := consumer.CachedInfo().Config
	config.FilterSubjects = []string{"events.order.*", "events.user.*"}
	_, err = l.js.UpdateConsumer(l.Context(), "EVENTS", config)
	l.must(err)
	l.sendEvent("events.user.deleted", "not wanted")
	if next.Wait(patience) == 0 {
		l.Error("exit code 0 after the filters have changed")
	}
	l.requireHandled("1 2 2b 4 4b")
}

// A deploy drops a subject while its events keep coming, and a rollback brings it back.
func checkDroppedSubjectReturns(l *inboxLab, natsURL string) {
	const both = "events.order.placed events.user.created"
	old := l.startRecorder("NATS_URL="+natsURL, "SUBJECTS="+both)
	next := l.startRecorder("NATS_URL="+natsURL, "OLD_SUBJECTS="+both)
	l.sendEvent("events.user.created", "1")
	l.sendEvent("events.user.created", "2")
	l.requireHandled("1 2")
	l.stop(old)
	for _, name := range []string{"3", "4"} {
		l.sendEvent("events.user.created", name)
		l.sendPlaced(name + "b")
	}
	l.requireHandled("1 2 3b 4b")
	l.startRecorder("NATS_URL="+natsURL, "SUBJECTS="+both, "OLD_SUBJECTS=events.order.placed")
	l.requireHandled("1 2 3b 4b 3 4")
	l.stop(next)
	l.requireLetters("")
}

// Mistakes in the settings end the process with their remedy.
func checkWrongSettings(l *inboxLab) {
	for variable, remedy := range map[string]string{
		"SCHEMA=missing": "run inbox.sql",
		"STREAM=EVENT":   "the stream EVENT doesn't exist",
		"NATS_URL=nats://shop:hunter2@127.0.0.1:1": "can't connect to NATS",
	} {
		p := l.launchRecorder(variable)
		if p.Wait(patience) == 0 || !strings.Contains(p.Logs(), remedy) {
			l.Errorf("with %s, the process doesn't end with %q", variable, remedy)
		}
		if strings.Contains(p.Logs(), "hunter2") {
			l.Error("the log has the password")
		}
	}
}

// The log tells a failed hook from a failed handler, and names the timeout of a slow one.
func checkLogOfFailures(l *inboxLab) {
	p := l.startRecorder("TIMEOUT_MILLIS=1000")
	l.sendEvent("events.order.placed", "hook", "ce-type", "error after the commit")
	l.requireHandled("hook")
	p.WaitLog("committed, but an error has followed: event hook")
	l.sendEvent("events.order.placed", "slow", "ce-type", "slow")
	p.WaitLog("the timeout for each statement or pause is 1000 ms")
}

// An earlier program had a larger window. NATS would redeliver its messages in any order.
func checkSeveralUnacknowledgedMessages(l *inboxLab) {
	_, err := l.js.CreateConsumer(l.Context(), "EVENTS", jetstream.ConsumerConfig{Durable: "recorder", FilterSubject: "events.order.placed"})
	l.must(err)
	l.sendPlaced("1 2 3")
	for range 2 {
		testenv.Eventually(l, "a delivery", l.takeOneMessage)
	}
	p := l.launchRecorder()
	p.WaitLog("several messages unacknowledged")
	l.requireHandled("")
	l.runPrintedStatement(p, "inbox_read_again")
	l.requireHandled("1 2 3")
}

func checkIDsThatCannotBeSaved(l *inboxLab) {
	var longID strings.Builder
	for range 200 {
		longID.WriteString(rand.Text())
	}
	for _, id := range []string{"", "\xff", longID.String()} {
		l.sendEvent("events.order.placed", "odd", "ce-id", id)
	}
	l.sendEvent("events.order.placed", strings.Repeat("large", 190_000), "ce-id", "large")
	l.startRecorder()
	l.awaitIdle("recorder")
	l.require(1, `select count(*) from effects where length(payload ->> 'name') = 950000`)
	l.exec(`update dead_letters set retry = true, error = ''`)
	l.awaitCount(3, `select count(*) from dead_letters where not retry and error <> ''`)
	l.require(1, `select count(*) from effects`)
}
