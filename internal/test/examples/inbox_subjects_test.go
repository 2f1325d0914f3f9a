package examples

// This file tests processes of one consumer that have different subjects.

import (
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// sendByType publishes an event for each name. A name that begins with p has the type placed, and any other the type cancelled.
func (s *shop) sendByType(names string, headers ...string) {
	s.Helper()
	for name := range strings.FieldsSeq(names) {
		s.sendEvent("events.order."+map[bool]string{true: "placed", false: "cancelled"}[name[0] == 'p'], name, headers...)
	}
}

func checkHandlersGetOnlyTheirSubjects(l *inboxLab) {
	l.startRecorder("PGAPPNAME=p")
	l.sendByType("p0")
	l.requireHandled("p0")
	l.startRecorder("PGAPPNAME=c", "SUBJECTS=events.order.cancelled events.user.*")
	const names = "c1 p1 p2 c2 c3 p3 c4 p4"
	l.sendByType(names)
	l.requireHandled("p0 " + names)
	l.require(0, `select count(*) from effects where process <> left(payload ->> 'name', 1)`)
}

func checkTypoAtTheFirstStart(l *inboxLab) {
	l.sendByType("p1")
	p := l.startRecorder("SUBJECTS=events.order.plaecd")
	l.sendByType("p2")
	l.awaitWaitingPull()
	l.stop(p)
	l.startRecorder()
	l.sendByType("p3")
	l.requireHandled("p1 p2 p3")
}

// awaitWaitingPull waits until the durable consumer has searched the stream in vain.
func (l *inboxLab) awaitWaitingPull() {
	l.Helper()
	testenv.Eventually(l, "a waiting pull", func() bool {
		consumer, err := l.js.Consumer(l.Context(), "EVENTS", "recorder")
		return err == nil && consumer.CachedInfo().NumWaiting > 0
	})
}

func checkOverlappingSubjects(l *inboxLab) {
	requireRefusal := func(subjects string) {
		l.Helper()
		if p := l.launchRecorder("SUBJECTS=" + subjects); p.Wait(patience) == 0 || !strings.Contains(p.Logs(), "neither covers the other") {
			l.Errorf("%s isn't refused", subjects)
		}
	}
	requireRefusal("events.order.* events.*.placed")
	old := l.startRecorder("SUBJECTS=events.order.* events.order.placed")
	requireRefusal("events.*.placed")
	l.sendByType("c1")
	l.requireHandled("c1")

	l.stop(old)
	l.startRecorder("SUBJECTS=events.*.placed")
	l.sendByType("c2 p2")
	l.requireHandled("c1 p2")
}

// A deploy adds a subject, a rollback drops it, and the next deploy brings it back. Each case waits 30 s.
func TestInboxDropsASubjectAndGetsItBack(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	forEachInbox(t, func(t *testing.T, programs inboxPrograms) {
		for _, version := range []string{"", testenv.OldestNATS} {
			for _, retention := range []jetstream.RetentionPolicy{jetstream.LimitsPolicy, jetstream.WorkQueuePolicy, jetstream.InterestPolicy} {
				t.Run(fmt.Sprintf("NATS %s %s", version, retention), func(t *testing.T) {
					t.Parallel()
					l := newInboxLab(setupWithoutOutbox(t), programs, 2)
					checkDroppedSubject(l, "NATS_URL="+l.useNATSProcesses(version, 1, retention)[0].URL(), retention)
				})
			}
		}
	})
}

func checkDroppedSubject(l *inboxLab, natsURL string, retention jetstream.RetentionPolicy) {
	l.rejectEffects("c0")
	wide := l.startRecorder(natsURL, "SUBJECTS=events.order.*")
	l.sendByType("c0 p0", "ce-subject", "a")
	l.sendByType("p1 c1")
	l.requireHandled("p1 c1")
	l.stop(wide)
	l.rejectEffects("")

	// The window has room for c2, p2 and c3. The dead letter of the dropped subject no longer holds its key.
	// Rows of dead_letters take turns with new events, so only a shared key fixes the order between the two.
	l.sendByType("c2", "ce-subject", "b")
	l.sendByType("p2", "ce-subject", "a")
	l.sendByType("c3 c4", "ce-subject", "b")
	l.sendByType("p3", "ce-subject", "a")
	narrow := l.startRecorder(natsURL)
	narrow.WaitLog("no running process has the next one's subject")
	l.requireHandled("p1 c1 p0 p2 p3")
	l.exec(`update dead_letters set retry = true where event_id = 'c0'`)
	l.awaitCount(1, `select count(*) from dead_letters where error = 'not retried: no process has its subject. Start one, and retry it again' and not retry`)
	l.stop(narrow)

	// A subject that is added meanwhile begins where it was added, although the durable consumer goes back.
	l.sendEvent("events.user.created", "u1")
	l.sendByType("p4")
	narrow = l.startRecorder(natsURL)
	l.requireHandled("p1 c1 p0 p2 p3 p4")
	l.stop(narrow)
	l.stop(l.startRecorder(natsURL, "SUBJECTS=events.order.placed events.user.*"))

	wide = l.launchRecorder(natsURL, "SUBJECTS=events.order.* events.user.*")
	want := "p1 c1 p0 p2 p3 p4 c2 c3 c4"
	if retention == jetstream.InterestPolicy {
		l.runPrintedStatement(wide, "inbox_continue")
		want = strings.TrimSuffix(want, " c4")
	}
	wide.WaitLog("consuming")
	l.sendByType("c5", "ce-subject", "b")
	l.requireHandled(want + " c5")
	l.requireLetters("c0")
}
