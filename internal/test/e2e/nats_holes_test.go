package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/ops"
	"outbox-relay/internal/test/testenv"
)

// firstBlock returns the file that has the first messages of stream EVENTS.
func firstBlock(store string) string {
	return filepath.Join(store, "jetstream", "$G", "streams", "EVENTS", "msgs", "1.blk")
}

func (b *bundle) sizeOf(path string) int64 {
	b.Helper()
	info, err := os.Stat(path)
	b.must(err)
	return info.Size()
}

// loseEnd publishes two runs of events, and cuts NATS's power so that the stream loses the second run and keeps its last sequence.
func (b *bundle) loseEnd(commit func() []string, beforeCut func()) {
	b.Helper()
	block := firstBlock(b.nats.StoreDir())
	b.requireRecorded(commit())
	synced := b.sizeOf(block)
	b.requireRecorded(commit())
	beforeCut()
	b.nats.Stop() // it writes the index
	b.must(os.Truncate(block, synced))
	b.nats.Restart()
}

// listProblems returns the text and remedy of each problem of a kind, as status finds them on another machine.
func (b *bundle) listProblems(kind string) (found []string) {
	b.Helper()
	afar := *b
	afar.env = b.with("HTTP_ADDR=")
	var status struct{ Problems []ops.Problem }
	afar.runForJSON(0, &status, "status")
	for _, p := range status.Problems {
		if p.Kind == kind {
			found = append(found, p.What+": "+p.Remedy)
		}
	}
	return found
}

// requireProblem requires exactly one problem of a kind, with these words.
func (b *bundle) requireProblem(kind string, words ...string) {
	b.Helper()
	found := b.listProblems(kind)
	if len(found) != 1 {
		b.Fatalf("status has %q, want one problem %s", found, kind)
	}
	requireWords(b, found[0], words...)
}

func (b *bundle) requireNoProblem(kinds ...string) {
	b.Helper()
	for _, kind := range kinds {
		if found := b.listProblems(kind); len(found) > 0 {
			b.Fatalf("status has %q", found)
		}
	}
}

// requireCount requires the stream's last sequence and its number of messages, so that no repeat goes unnoticed.
func (b *bundle) requireCount(last, messages uint64) {
	b.Helper()
	if state := b.stream().CachedInfo().State; state.LastSeq != last || state.Msgs != messages {
		b.Fatalf("the stream has %d messages up to sequence %d, want %d up to %d", state.Msgs, state.LastSeq, messages, last)
	}
}

const lostFourToSix = "messages 4 to 6, which are now lost or deleted"

func TestLostEndIsReportedAfterAReconnect(t *testing.T) {
	t.Parallel()
	b := setupFresh(t)
	b.streaming(noWindow)
	b.loseEnd(func() []string { return b.insert(3) }, b.forgetRecent)
	b.requireRecorded(b.insert(1))
	b.requireProblem("stream_gap", lostFourToSix, "on purpose", "verify --repair")
	b.requireCount(7, 4)
	b.runToEnd(0, "verify", "--repair", "--yes")
	b.requireCount(10, 7)
	// The relay updates its record of problems once per second, and all of the above can take less.
	testenv.Eventually(t, "status to forget the outage", func() bool { return len(b.listProblems("interrupted")) == 0 })
	b.requireNothingWrong()
}

func TestLostEndIsReportedAtAStart(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "age limit")
	testenv.OneVersion(t)
	t.Parallel()
	stop := func(b *bundle, r *testenv.Relay) { requireLeaves(b, r) }
	kill := func(_ *bundle, r *testenv.Relay) { r.Kill() }
	for name, c := range map[string]struct {
		variable  string
		stream    jetstream.StreamConfig
		beforeCut func(*bundle, *testenv.Relay)
		remedy    string
	}{
		"rows":              {variable: "FOLLOW=rows", beforeCut: kill},
		"keep":              {variable: "AFTER_PUBLISH=keep", beforeCut: stop},
		"delete":            {variable: "AFTER_PUBLISH=delete", beforeCut: stop, remedy: "no row is left"},
		"confirm delay":     {variable: "CONFIRM_DELAY=1h", beforeCut: kill},
		"age limit":         {stream: jetstream.StreamConfig{MaxAge: time.Hour}, beforeCut: stop},
		"limit per subject": {stream: jetstream.StreamConfig{MaxMsgsPerSubject: 100, AllowRollup: true}, beforeCut: stop},
		"lost slot": {beforeCut: func(b *bundle, r *testenv.Relay) {
			stop(b, r)
			b.dropSlot()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setupFresh(t)
			b.env = b.with(strings.Fields(c.variable)...)
			c.stream.Subjects = []string{"events.*.*"}
			b.declareStream(c.stream)
			r := b.streaming()
			b.loseEnd(func() []string { return b.insert(3) }, func() {
				c.beforeCut(b, r)
				b.forgetRecent()
			})
			r = b.streaming()
			r.WaitLog("lacks messages that it had stored")
			stop(b, r)
			r = b.streaming()
			b.requireRecorded(b.insert(1))
			b.requireProblem("stream_gap", lostFourToSix, c.remedy)
			b.requireCount(7, 4)
			if strings.Contains(r.Logs(), "lacks messages that it had stored") {
				t.Error("the second start has found the same hole again")
			}
		})
	}
}

func TestLostEndOfLargeEventsInSeveralTables(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupTenants(t, 1)
	b.streaming()
	b.loseEnd(func() []string { return append(b.insert(1), b.insertRow(`null`, `to_jsonb(repeat('x', 900000))`)) }, b.forgetRecent)
	b.publish(1)
	b.requireProblem("stream_gap", lostFourToSix)
	b.runToEnd(0, "verify", "--repair", "--yes")
	b.requireCount(11, 8)
	b.requireNoProblem("stream_gap")
}

// The checkpoint of an idle relay moves on to the messages of other publishers. Their absence counts only together with an event's.
func TestHoleAtAnotherPublishersMessage(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	b.declareStream(jetstream.StreamConfig{Subjects: []string{"events.*.*", "audit"}})
	r := b.streaming()
	b.requireRecorded(b.insert(3))
	for range 2 {
		_, err := b.js.Publish(t.Context(), "audit", nil)
		b.must(err)
	}
	guest{bundle: b}.awaitRows(1, "outbox_relay_checkpoints where stream_sequence = 5")
	requireLeaves(t, r)
	b.must(b.stream().Purge(t.Context(), jetstream.WithPurgeSubject("audit")))
	r = b.streaming()
	b.runToEnd(0, "wait")
	b.requireNoProblem("stream_gap")
	requireLeaves(t, r)

	b.must(b.stream().DeleteMsg(t.Context(), 3))
	b.streaming()
	b.requireRecorded(b.insert(1))
	b.requireProblem("stream_gap", "messages 3 to 5")
}

// Before the relay has connected again, another publisher takes the sequences that the stream has lost.
func TestLostEndIsRefilledByOthers(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	f := &forgetful{bundle: setupFresh(t)}
	proxy := testenv.NewProxy(t, strings.TrimPrefix(f.nats.URL(), "nats://"))
	r := f.streaming("NATS_URL=nats://" + proxy.Addr())
	kept := f.insert(2)
	f.requireRecorded(kept)
	f.save()
	lost := f.insert(1)
	f.requireRecorded(lost)
	proxy.Refuse(true)
	f.cutPower()
	testenv.Eventually(t, "the test's connection", func() bool { return f.nc.Flush() == nil })
	f.publish(nil)
	proxy.Refuse(false)
	r.WaitLog(refillEnds)
	f.requireEvents(slices.Concat(kept, []string{""}, lost))
}

// The relay has the shipped permissions.
func TestRemovedMessagesAreNoHole(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "purge")
	testenv.OneVersion(t)
	t.Parallel()
	for name, c := range map[string]struct {
		stream  jetstream.StreamConfig
		headers string
		remove  func(b *bundle, last uint64)
	}{
		"expiry":   {stream: jetstream.StreamConfig{MaxAge: time.Second}},
		"lifetime": {stream: jetstream.StreamConfig{AllowMsgTTL: true}, headers: `"Nats-TTL": "1s"`},
		"purge":    {remove: func(b *bundle, _ uint64) { b.must(b.stream().Purge(b.Context())) }},
		"work queue": {stream: jetstream.StreamConfig{Retention: jetstream.WorkQueuePolicy}, remove: func(b *bundle, _ uint64) {
			b.declareWorker("EVENTS", "events.order.*") // it leaves an older message in the stream
			worker, err := b.js.Consumer(b.Context(), "EVENTS", "worker")
			b.must(err)
			b.ackNext(worker, int(worker.CachedInfo().NumPending))
		}},
		"accepted erasure": {remove: func(b *bundle, last uint64) {
			b.must(b.stream().SecureDeleteMsg(b.Context(), last))
			b.runToEnd(0, "verify", "--accept-gaps", "--yes")
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setupFresh(t)
			c.stream.Subjects = []string{"events.*.*"}
			b.declareStream(c.stream)
			relays := []*testenv.Relay{b.streaming()}
			b.insertOf("user")
			restartRelay := func() {
				requireLeaves(t, relays[0])
				relays = append(relays, b.streaming())
			}
			for i, interrupt := range []func(){b.nats.Restart, restartRelay} {
				last := uint64(2 + i)
				b.requireRecorded([]string{b.insertRow("'{"+c.headers+"}'", `'{}'`)})
				if c.remove != nil {
					c.remove(b, last)
				}
				if c.remove != nil && c.stream.Retention == jetstream.LimitsPolicy {
					b.awaitNoticedRemoval(last)
				}
				testenv.Eventually(t, fmt.Sprint("the removal of message ", last), func() bool {
					_, err := b.stream().GetMsg(t.Context(), last)
					return errors.Is(err, jetstream.ErrMsgNotFound)
				})
				interrupt()
			}
			b.requireRecorded(b.insert(1))
			b.requireNothingWrong()
			if b.last() != 4 || slices.ContainsFunc(relays, func(r *testenv.Relay) bool { return strings.Contains(r.Logs(), "level=ERROR") }) {
				t.Errorf("the stream ends at %d instead of 4, or a relay has logged an error", b.last())
			}
		})
	}
}
