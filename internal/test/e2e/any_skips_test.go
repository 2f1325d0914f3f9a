package e2e

import (
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

func setupSkipping(t *testing.T, variables ...string) followed {
	f := setupFollowed(t, "time", append(variables, "STREAM_MODE=any")...)
	f.declareStream(jetstream.StreamConfig{})
	return f
}

func TestAnyStreamDoesNotWaitForTheRecordOfASkip(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for name, skip := range map[string]string{"marked": "sent = now()", "postponed": "due = 'infinity'"} {
		t.Run(name, func(t *testing.T) {
			f := setupSkipping(t, "COLUMN_AGGREGATE_ID=id")
			f.crashWithUnrecorded(`insert into {} (id, payload) values (1, 'a'), (2, 'b'), (3, 'c'), (4, 'd'), (5, 'e');
				update {} set `+skip+` where id in (2, 4)`, 3)
			f.run(`update {} set sent = null, due = null where id = 2`)
			f.streaming()
			f.requirePayloads("a", "c", "e", "b")
			f.run(`update {} set sent = null, due = null where id = 4`)
			f.requirePayloads("a", "c", "e", "b", "d")
		})
	}
}

func TestRowIsPendingAgainBeforeItsSkipIsRecorded(t *testing.T) {
	testenv.CI(t)
	f := setupSkipping(t)
	r := f.streaming()
	release := f.holdRecording()
	f.run(`insert into {} (id, payload) values (1, 'a'), (2, 'b'), (3, 'c'); update {} set sent = now() where id = 2`)
	f.awaitMessages(r, 2)
	f.run(`update {} set sent = null where id = 2`)
	release()
	f.requirePayloads("a", "c", "b")
}

// If c had overtaken b before the crash, it would be sent again after b, so that the aggregate ends with its newest event.
func TestCrashAfterAPostponedRowRepeatsNothing(t *testing.T) {
	testenv.CI(t)
	f := setupSkipping(t)
	r := f.streaming()
	release := f.holdRecording()
	f.run(`insert into {} (id, payload) values (1, 'a'), (2, 'b'), (3, 'c'); update {} set due = 'infinity' where id = 2`)
	f.awaitNotSent("scheduled", 1)
	testenv.Eventually(t, "the first message", func() bool { return f.last() > 0 })
	f.killUnrecorded(r, release)
	f.run(`update {} set due = null where id = 2`)
	f.streaming()
	f.requirePayloads("a", "b", "c")
}
