package examples

// This file tests that a dead letter holds its key, and how dead letters are retried.

import (
	"regexp"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// sendOfAggregates publishes an event for each name. The name's first letter is its aggregate.
func (s *shop) sendOfAggregates(names string, headers ...string) {
	s.Helper()
	for name := range strings.FieldsSeq(names) {
		s.sendEvent("events.order.placed", name, append(headers, "ce-aggregatetype", "order", "ce-subject", name[:1])...)
	}
}

// rejectEffects has Postgres reject the effects with these names, and no others.
func (s *shop) rejectEffects(names string) {
	s.Helper()
	s.exec(`alter table effects drop constraint if exists allowed,
		add constraint allowed check (payload ->> 'name' <> all (string_to_array('` + names + `', ' '))) not valid`)
}

// requireLetters waits until no dead letter is due, and then compares them. A follower's id is in parentheses.
func (s *shop) requireLetters(want string) {
	s.Helper()
	s.awaitCount(0, `select count(*) from dead_letters where retry`)
	got := s.readText(`select coalesce(string_agg(case when is_follower then '(' || event_id || ')' else event_id end, ' ' order by id), '') from dead_letters`)
	if got != want {
		s.Fatalf("dead letters: %q, want %q", got, want)
	}
}

func checkDeadLetterHoldsItsKey(l *inboxLab) {
	l.rejectEffects("a2 a4 keyless")
	l.sendOfAggregates("a1 a2 a3 b1 a3 a4 a5")
	l.sendEvent("events.order.placed", "other-type", "ce-aggregatetype", "user", "ce-subject", "a")
	l.sendEvent("events.order.placed", "other-source", "ce-aggregatetype", "order", "ce-subject", "a", "ce-source", "/bank")
	l.sendPlaced("keyless also-keyless")
	p := l.startRecorder()
	const others = "a1 b1 other-type other-source also-keyless"
	l.requireHandled(others)
	l.requireLetters("a2 (a3) (a4) (a5) keyless")
	p.WaitLog("a dead letter holds later events")
	if !l.isSQLOnly {
		p.WaitLog("outcome follower a3")
	}

	// A follower doesn't pass, even if it is asked to.
	l.exec(`update dead_letters set retry = true where event_id = 'a3'`)
	l.requireLetters("a2 (a3) (a4) (a5) keyless")

	// The retry stops at the first that fails. New events of the key still wait.
	l.startRecorder()
	l.rejectEffects("a4")
	l.exec(`update dead_letters set retry = true where event_id = 'a2'`)
	l.requireHandled(others + " a2 a3")
	l.sendOfAggregates("a6 b2")
	l.requireHandled(others + " a2 a3 b2")
	l.requireLetters("a4 (a5) keyless (a6)")

	l.rejectEffects("")
	l.exec(`update dead_letters set retry = true where event_id like 'a%'`)
	l.requireLetters("keyless")
	l.sendOfAggregates("a7")
	l.requireHandled(others + " a2 a3 b2 a4 a5 a6 a7")
}

func checkFollowersOfDeletedAndReplayedLetters(l *inboxLab) {
	l.rejectEffects("a1 b1")
	l.sendOfAggregates("a1 a2 a3 a4 b1 b2")
	l.startRecorder()
	l.awaitIdle("recorder")
	l.exec(`delete from dead_letters where event_id in ('a1', 'a3')`)
	l.requireHandled("a2 a4")

	// The replay of a follower is a repeat. That of the first is a retry, and keeps its place if it fails.
	l.sendOfAggregates("b2 b1", "Outbox-Replay", "early")
	l.awaitIdle("recorder")
	l.requireLetters("b1 (b2)")
	l.rejectEffects("")
	l.sendOfAggregates("b1", "Outbox-Replay", "late")
	l.sendOfAggregates("b3")
	l.requireHandled("a2 a4 b1 b2 b3")
	l.requireLetters("")

	// A dead letter from before the upgrade holds nothing.
	l.exec(`select inbox_dead_letter('recorder', 'events.order.placed', $1, '{}', 'old')`, []byte("ce-id: c1\nce-aggregatetype: order\nce-subject: c"))
	l.sendOfAggregates("c2")
	l.requireHandled("a2 a4 b1 b2 b3 c2")
}

// A later version of a row is held whatever its key is, and then holds that key, too.
func checkOwnKeyAndVersions(l *inboxLab) {
	l.rejectEffects("first")
	for _, e := range [][3]string{{"first", "row", "x"}, {"same-key", "2", "x"}, {"moved", "row", "y"}, {"behind-moved", "3", "y"}, {"free", "4", "z"}, {"keyless", "5", ""}} {
		l.sendEvent("events.order.placed", e[0], "ce-id", e[1], "Outbox-Version", e[0], "Customer", e[2], "ce-subject", "same")
	}
	l.startRecorder("KEY_HEADER=Customer")
	l.requireHandled("free keyless")
	l.rejectEffects("")
	l.exec(`update dead_letters set retry = true where not is_follower`)
	l.requireHandled("free keyless first same-key moved behind-moved")
}

func checkRetryIsTheSameEvent(l *inboxLab) {
	l.rejectEffects("odd")
	header := nats.Header{"ce-id": {"1"}, "ce-type": {"echo"}, "Odd": {"z \\303 \\\\ \"q\" \\u0000 \t\x00\x1f\xff é: €", "", "a"}}
	_, err := l.js.PublishMsg(l.Context(), &nats.Msg{Subject: `events.büro.a\101`, Header: header, Data: []byte(`{"name":  "odd"}`)})
	l.must(err)
	p := l.startRecorder("ALL_SUBJECTS=1")
	p.WaitLog("never handled")
	l.rejectEffects("")
	l.exec(`update dead_letters set retry = true`)
	p.WaitLog("handled a dead letter")
	echoes := regexp.MustCompile(`echo .*`).FindAllString(p.Logs(), -1)
	if len(echoes) < 6 || echoes[0] != echoes[len(echoes)-1] {
		l.Errorf("the handler got %q", echoes)
	}
}

func checkLettersOfAnotherStream(l *inboxLab) {
	_, err := l.js.CreateStream(l.Context(), jetstream.StreamConfig{Name: "BILLING", Subjects: []string{"billing.>"}})
	l.must(err)
	l.rejectEffects("invoice")
	l.sendEvent("billing.invoice.sent", "invoice")
	billing := []string{"STREAM=BILLING", "ALL_SUBJECTS=1", "PGAPPNAME=billing"}
	p := l.startRecorder(billing...)
	p.WaitLog("never handled")
	l.stop(p)

	// One from before the upgrade has no stream, and both processes take all subjects.
	l.rejectEffects("")
	l.exec(`select inbox_dead_letter('recorder', 'billing.invoice.sent', 'ce-id: old', '{"name": "old"}', 'error'); update dead_letters set retry = true`)
	l.startRecorder("ALL_SUBJECTS=1")
	l.awaitCount(1, `select count(*) from dead_letters where error like 'its stream is unknown%'`)
	l.exec(`update dead_letters set stream = 'BILLING', retry = true`)
	l.startRecorder(billing...)
	l.requireHandled("invoice old")
	l.require(2, `select count(*) from effects where process = 'billing'`)
}
