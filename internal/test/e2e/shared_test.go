package e2e

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/ops"
	"outbox-relay/internal/test/testenv"
)

const sharedWarning = "the stream has a subject for other publishers"

// createSharedStream creates the relay's stream with an additional subject for other publishers.
func (b *bundle) createSharedStream(retention jetstream.RetentionPolicy) {
	b.Helper()
	_, err := b.js.CreateStream(b.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.>", "audit.>"}, Retention: retention})
	b.must(err)
}

// A neighbour's first message arrives in the middle of a burst. If many events were in flight, it would take the sequence
// of one, and the next ones would overtake that event.
func TestNeighbourKeepsTheOrder(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	for _, retention := range []jetstream.RetentionPolicy{jetstream.LimitsPolicy, jetstream.WorkQueuePolicy} {
		t.Run(retention.String(), func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			b.createSharedStream(retention)
			r := b.streaming()
			seen := 0
			_, err := b.nc.Subscribe("events.>", func(*nats.Msg) {
				seen++
				if seen == 50 {
					_ = b.nc.Publish("audit.login", nil) // the test waits for it in the relay's log
				}
			})
			b.must(err)
			b.must(b.nc.Flush())
			ids := b.insert(2000)
			b.requireStatus("published", ids)
			r.WaitLog("audit.login")
			if diff := firstDifference(b.own(), ids); diff != "" {
				t.Fatal(diff)
			}
			r.WaitLog(sharedWarning)
		})
	}
}

func TestExclusiveStream(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	b.createSharedStream(jetstream.LimitsPolicy)
	b.saying(b.with(), "OUTBOX_STREAM_EXCLUSIVE=true", "doctor")
	b.env["OUTBOX_STREAM_EXCLUSIVE"] = "true"
	b.requirePassedCheck("stream_subjects", "events.>, audit.>")
	r := b.streaming()
	b.requireStatus("published", b.insert(3))
	if strings.Contains(r.Logs(), sharedWarning) {
		t.Error("the relay treats an exclusive stream as shared")
	}
}

// While the relay is down after a crash, a neighbour publishes for the first time, and its message is consumed. It must not
// count as the next event.
func TestConsumedNeighbourIsNoEvent(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	b.createSharedStream(jetstream.WorkQueuePolicy)
	r := b.streaming()
	b.requireStatus("published", b.insert(1))
	r.Kill()
	unsent := b.insert(1)
	_, err := b.js.Publish(t.Context(), "audit.login", nil)
	b.must(err)
	b.must(b.stream().Purge(t.Context()))
	r = b.start()
	testenv.Eventually(t, "the relay to decide", func() bool { return !r.Running() || strings.Contains(r.Logs(), "msg=streaming") })
	if r.Running() {
		t.Fatalf("the relay continues:\n%s", r.Logs())
	}
	b.followAdopt(r.Logs())
	b.streaming()
	b.requireStatus("published", unsent)
	if diff := firstDifference(b.own(), unsent); diff != "" {
		t.Fatal(diff)
	}
}

// requirePassedCheck requires that doctor passes a check, and reports these words for it.
func (b *bundle) requirePassedCheck(name, words string) {
	b.Helper()
	diagnosis := b.readDiagnosis()
	isPassed := func(c ops.Check) bool { return c.Name == name && c.State == "ok" && strings.Contains(c.Found, words) }
	if !slices.ContainsFunc(diagnosis.Checks, isPassed) {
		b.Errorf("doctor doesn't pass %s with %q: %+v", name, words, diagnosis.Checks)
	}
}

// readDiagnosis runs doctor in the relay's role, and ignores its exit code.
func (b *bundle) readDiagnosis() (diagnosis ops.Diagnosis) {
	b.Helper()
	b.must(json.NewDecoder(strings.NewReader(b.output("doctor", "--json"))).Decode(&diagnosis))
	return diagnosis
}
