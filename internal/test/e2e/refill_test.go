package e2e

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

const (
	refillBegins = "the broker forgot messages that it had acknowledged"
	refillEnds   = "finished sending lost events again"
)

// requireEvents waits until the relay is idle, and requires the stream's messages to be these events. A refill's suffix doesn't count.
func (b *bundle) requireEvents(want []string) {
	b.Helper()
	testenv.Eventually(b, fmt.Sprint(len(want), " messages"), func() bool { return len(b.messages()) >= len(want) })
	testenv.Eventually(b, "the checkpoint at the stream's end", func() bool {
		return b.count(`select count(*) from outbox_relay_checkpoints where stream_sequence = $1 and format <> 4`, b.last()) == 1
	})
	var got []string
	for _, m := range b.messages() {
		id, _, _ := strings.Cut(m.id, ":refill-")
		got = append(got, id)
	}
	if diff := firstDifference(got, want); diff != "" {
		b.Fatal(diff)
	}
}

// requireHealed requires that the relay has reported one loss, and that neither status nor verify finds a trace of it.
func (b *bundle) requireHealed(r *testenv.Relay) {
	b.Helper()
	r.WaitLog(refillEnds)
	if n := strings.Count(r.Logs(), `msg="`+refillBegins); n != 1 {
		b.Errorf("the relay has reported the loss %d times", n)
	}
	b.requireNoProblem("stream_gap", "consumer_ahead")
	b.runToEnd(0, "verify")
}

// recordEvents commits events, and waits until the relay has recorded them.
func (b *bundle) recordEvents(commit func() []string) []string {
	b.Helper()
	ids := commit()
	b.runToEnd(0, "wait")
	return ids
}

// forgetRecent empties the list of recent messages, as the relay does after 10 minutes.
func (b *bundle) forgetRecent() { b.exec(`delete from outbox_relay_recent`) }

// awaitNoticedRemoval waits until the relay knows that a message was removed on purpose.
func (b *bundle) awaitNoticedRemoval(sequence uint64) {
	b.Helper()
	guest{bundle: b}.awaitRows(1, fmt.Sprintf("outbox_relay_recent where deleted @> %d::bigint", sequence))
}

// refillSetups return an outbox, and a function that commits some events and returns their message ids.
var refillSetups = map[string]func(t *testing.T) (*bundle, func() []string){
	"defaults": func(t *testing.T) (*bundle, func() []string) { return setupRefill(t) },
	"keep":     func(t *testing.T) (*bundle, func() []string) { return setupRefill(t, "AFTER_PUBLISH=keep") },
	"rows":     func(t *testing.T) (*bundle, func() []string) { return setupRefill(t, "FOLLOW=rows") },
	"minimal":  func(t *testing.T) (*bundle, func() []string) { return setupRefill(t, "HEADERS=minimal") },
	"large events": func(t *testing.T) (*bundle, func() []string) {
		b := setupFresh(t)
		return b, func() []string { return append(b.insert(1), b.insertRow(`null`, `to_jsonb(repeat('x', 900000))`)) }
	},
	"several tables": func(t *testing.T) (*bundle, func() []string) {
		b := setupTenants(t, 2)
		return b.bundle, func() []string { return b.insert(2) }
	},
	"own table": func(t *testing.T) (*bundle, func() []string) {
		g := setupGuest(t, textbookTable, textbookVariables...)
		g.migrate()
		g.exec(`set search_path = public, outbox_relay`)
		return g.bundle, func() []string {
			return strings.Fields(g.text(`with added as (insert into box (n) values (1), (2), (3) returning id)
				select string_agg(id::text, ' ' order by id) from added`))
		}
	},
}

func setupRefill(t *testing.T, variables ...string) (*bundle, func() []string) {
	b := setupFresh(t)
	b.env = b.with(variables...)
	return b, func() []string { return b.insert(3) }
}

// eachRefillSetup runs a test on all setups. All but the defaults are in the tier full.
func eachRefillSetup(t *testing.T, test func(b *bundle, commit func() []string)) {
	testenv.OneVersion(t)
	t.Parallel()
	for name, setup := range refillSetups {
		t.Run(name, func(t *testing.T) {
			if name != "defaults" {
				testenv.Full(t)
			}
			t.Parallel()
			test(setup(t))
		})
	}
}

func TestRefillAfterTheSequenceWentBack(t *testing.T) {
	eachRefillSetup(t, func(b *bundle, commit func() []string) {
		f := &forgetful{bundle: b}
		r := f.streaming()
		ids := f.recordEvents(commit)
		f.save()
		ids = append(ids, f.recordEvents(commit)...)
		f.cutPower()
		ids = append(ids, commit()...)
		f.requireEvents(ids)
		f.requireCount(uint64(len(ids)), uint64(len(ids)))
		f.requireHealed(r)
	})
}

func TestRefillAfterTheStreamKeptItsSequence(t *testing.T) {
	eachRefillSetup(t, func(b *bundle, commit func() []string) {
		r := b.streaming()
		var ids []string
		b.loseEnd(func() []string {
			ids = append(ids, commit()...)
			return ids
		}, func() { b.runToEnd(0, "wait") })
		b.requireEvents(append(ids, commit()...))
		b.requireHealed(r)
	})
}

// The first cut leaves a hole, and the second takes the stream back past it. No event may then get a lower sequence than it had.
func TestRefillFillsTheHoleOfAnEarlierCut(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	f := &forgetful{bundle: setupFresh(t)}
	r := f.streaming()
	first := f.recordEvents(func() []string { return f.insert(1) })
	f.save()
	var ids []string
	f.loseEnd(func() []string {
		ids = append(ids, f.insert(2)...)
		return ids
	}, func() { f.runToEnd(0, "wait") })
	r.WaitLog(refillEnds)
	f.requireEvents(slices.Concat(first, ids))

	f.cutPower()
	repeats := []string{ids[1], ids[1]}
	f.requireEvents(slices.Concat(first, ids[:2], repeats, ids[2:]))
	f.requireNoProblem("stream_gap", "consumer_ahead")
}

// A stream without any message looks purged. The relay is down during the cut, so its start must find the loss.
func TestRefillOfAllMessages(t *testing.T) {
	testenv.CI(t)
	eachRefillSetup(t, func(b *bundle, commit func() []string) {
		r := b.streaming()
		ids := b.recordEvents(commit)
		r.Kill()
		b.nats.Stop()
		b.must(os.Truncate(firstBlock(b.nats.StoreDir()), 0))
		b.nats.Restart()
		ids = append(ids, commit()...)
		r = b.streaming()
		b.requireEvents(ids)
		b.requireHealed(r)
	})
}

// The oldest server leaves the consumer beyond the stream's end. It must get exactly the new events.
func TestRefillLetsNoConsumerSkip(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	c := setupCrashing(t, testenv.OldestNATS)
	r := c.streaming()
	kept := c.publishEvents(2)
	c.sync()
	lost := c.publishEvents(3)
	c.exec(`delete from events where id = $1`, lost[1])
	c.cutPower()
	r.WaitLog(refillEnds)
	next := c.publishEvents(2)

	c.requireEvents(slices.Concat(kept, []string{lost[0], lost[0], lost[2]}, next))
	if got := c.drain("billing"); !slices.Equal(got, next) {
		t.Errorf("the consumer got %v, want %v", got, next)
	}
	c.requireNoProblem("consumer_ahead")
	c.requireProblem("stream_gap", "can't send again", lost[1])
	c.runToEnd(0, "verify", "--accept-gaps", "--yes")
	c.requireNoProblem("stream_gap")
}

func TestRefillOfAWorkQueue(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	f := &forgetful{bundle: setupFresh(t)}
	f.workQueue()
	r := f.streaming()
	f.requireRecorded(f.insert(3))
	f.consume(3)
	f.save()
	lost := f.insert(4)
	f.requireRecorded(lost)
	f.cutPower()
	f.requireEvents(append(lost, f.insert(1)...))
	r.WaitLog(refillEnds)
}

// A swept row keeps its sweep's id. A row that has changed since its message goes only in its new version.
func TestRefillOfSweptAndChangedRows(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	g := setupFollowed(t, "time")
	f := &forgetful{bundle: g.bundle}
	r := g.streaming()
	g.upsert(1, "a")
	g.requirePayloads("a")
	f.save()
	g.upsert(1, "b")
	swept := g.requirePayloads("a", "b")[1]
	g.upsert(2, "old")
	g.requirePayloads("a", "b", "old")
	requireLeaves(t, r)
	g.upsert(2, "new")
	f.cutPower()

	g.streaming()
	again := g.requirePayloads("a", "b", "b", "new")[1]
	if again.id != swept.id || again.Header.Get("Outbox-Version") != swept.Header.Get("Outbox-Version") {
		t.Errorf("the swept row came back with %v, and had %v", again.Header, swept.Header)
	}
}

// interruptRefill loses 6,000 messages, which are more than one page. It returns when the refill has sent 5,000 and can't continue.
func (f *forgetful) interruptRefill() (r *testenv.Relay, ids []string) {
	f.Helper()
	r = f.streaming()
	ids = f.recordEvents(func() []string { return f.insert(10) })
	f.save()
	ids = append(ids, f.recordEvents(func() []string { return f.insert(6000) })...)
	requireLeaves(f, r)
	f.cutPower()
	r = f.start(f.newEventGate(5000).setting)
	testenv.Eventually(f, "a part of the refill", func() bool { return f.last() == 5010 })
	return r, ids
}

func TestRefillSurvivesACrashAndASecondCut(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	for name, cutsAgain := range map[string]bool{"crash": false, "second cut": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := &forgetful{bundle: setupFresh(t)}
			r, ids := f.interruptRefill()
			r.Kill()
			if cutsAgain {
				f.cutPower()
			}
			ids = append(ids, f.insert(5)...)
			f.streaming().WaitLog(refillEnds)
			f.requireEvents(ids)
			f.requireCount(6015, 6015)
			f.runToEnd(0, "verify")
		})
	}
}

// The second cut takes all messages that the first refill has sent, and their rows are deleted. Only the rest of that refill has a
// row that can fill their sequences.
func TestRefillFillsSequencesWithRowsOfAnEarlierCut(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	f := &forgetful{bundle: setupFresh(t)}
	r, ids := f.interruptRefill()
	guest{bundle: f.bundle}.awaitRows(0, "outbox_relay_lost where sequence <= 4000")
	r.Kill()
	f.exec(`delete from events where id = any ($1)`, ids[:5010])
	f.cutPower()
	f.streaming().WaitLog(refillEnds)
	if last := f.last(); last != 6010 {
		t.Fatalf("the stream ends at %d, so events have lower sequences than before", last)
	}
}

// The second cut takes only an event without a row. One cut that took all of them wouldn't stop the relay, either.
func TestRefillGoesOnAfterACutOfAnEmittedEvent(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	f := &forgetful{bundle: setupFresh(t)}
	r := f.streaming()
	ids := f.recordEvents(func() []string { return f.insert(1) })
	f.save()
	beforeEmitted := f.saved
	f.recordEvents(func() []string { return []string{f.emitOne(`'{}'`)} })
	f.save()
	lost := f.recordEvents(func() []string { return f.insert(2) })
	requireLeaves(t, r)
	f.cutPower()
	r = f.start(f.newEventGate(0).setting)
	r.WaitLog("the broker forgot messages")
	r.Kill()

	f.saved = beforeEmitted
	f.cutPower()
	f.streaming().WaitLog(refillEnds)
	f.requireEvents(slices.Concat(ids, ids, lost))
}

// JetStream's duplicate window is too short to hide a repeat.
func TestRefillFindsItsUnrecordedMessages(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	f := &forgetful{bundle: setupFresh(t)}
	f.env = f.with(noWindow)
	r := f.streaming()
	ids := f.recordEvents(func() []string { return f.insert(1) })
	f.save()
	ids = append(ids, f.recordEvents(func() []string { return f.insert(5) })...)
	requireLeaves(t, r)
	f.cutPower()

	gate := f.newEventGate(1)
	r = f.start(gate.setting)
	testenv.Eventually(t, "the refill's first message", func() bool { return f.last() == 2 })
	f.crashDuring(r, func() []string {
		gate.allowed.Store(3)
		return ids[2:4]
	})
	f.streaming().WaitLog(refillEnds)
	f.requireEvents(ids)
}

// A cut can take an old message and leave newer ones, which the relay hasn't recorded before its own crash.
func TestRefillWaitsForUnrecordedEvents(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	b.env = b.with(noWindow)
	r := b.streaming()
	recorded := b.recordEvents(func() []string { return b.insert(3) })
	unrecorded := b.crashAfter(r, 3)
	b.must(b.stream().DeleteMsg(b.Context(), 2))
	b.nats.Restart()

	b.streaming().WaitLog(refillEnds)
	b.requireEvents(slices.Concat(recorded[:1], recorded[2:], unrecorded, recorded[1:2]))
}

// Release 1.2.0 would skip the rest of a refill.
func TestRollbackWaitsForTheRefill(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	f := &forgetful{bundle: setupFresh(t)}
	old := testenv.ReleaseBinary(t, testenv.Commit120)
	r, ids := f.interruptRefill()
	r.Kill()
	requireEnd(t, testenv.StartBinary(t, old, f.asRelay(f.with()), "run"), 1, "its format is 4")

	r = f.streaming()
	r.WaitLog(refillEnds)
	requireLeaves(t, r)
	testenv.StartBinary(t, old, f.asRelay(f.with()), "run").WaitLog("msg=streaming")
	f.requireEvents(append(ids, f.insert(2)...))
}

func TestRemovedMessagesAreNotRefilled(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	for name, remove := range map[string]func(b *bundle) error{
		"purge":    func(b *bundle) error { return b.stream().Purge(b.Context(), jetstream.WithPurgeSequence(3)) },
		"deletion": func(b *bundle) error { return b.stream().DeleteMsg(b.Context(), 2) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setupFresh(t)
			r := b.streaming()
			b.requireRecorded(b.insert(3))
			b.must(remove(b))
			left := b.stream().CachedInfo().State.Msgs
			b.awaitNoticedRemoval(2)
			b.nats.Restart()
			b.requireRecorded(b.insert(1))
			b.requireCount(4, left+1)
			requireNotLogged(t, r, refillBegins)
		})
	}
}

// An age limit explains only the absence of messages that are older than it.
func TestRefillAndAnAgeLimit(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	b.declareStream(jetstream.StreamConfig{Subjects: []string{"events.*.*"}, MaxAge: 5 * time.Minute})
	r := b.streaming()
	b.requireRecorded(b.insert(2))
	b.exec(`update outbox_relay_recent set recorded_at = recorded_at - interval '6 minutes'`)
	young := b.insert(2)
	b.requireRecorded(young)
	b.nats.Stop()
	b.must(os.Truncate(firstBlock(b.nats.StoreDir()), 0))
	b.nats.Restart()
	r.WaitLog(refillEnds)
	b.requireEvents(young)
}

func TestRecentMessagesAreForgottenAfterTenMinutes(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupFresh(t)
	b.streaming()
	b.requireRecorded(b.insert(2))
	b.exec(`update outbox_relay_recent set recorded_at = recorded_at - interval '10 minutes'`)
	b.requireRecorded(b.insert(1))
	guest{bundle: b}.awaitRows(1, "outbox_relay_checkpoints where (select min(first_sequence) from outbox_relay_recent) = 3")
}
