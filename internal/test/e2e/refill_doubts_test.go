package e2e

// These tests are about the losses that a refill must not heal, or can't.

import (
	"cmp"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

func (b *bundle) ageRecent(interval string) {
	b.exec(`update outbox_relay_recent set recorded_at = recorded_at - $1::interval`, interval)
}

// NATS has restarted while no relay was watching, so each removal could be a loss.
func TestUnwatchedRemovalsAreOnlyReported(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	testenv.OneVariant(t, "a purge after days")
	t.Parallel()
	purge := func(b *bundle) { b.must(b.stream().Purge(b.Context(), jetstream.WithPurgeSequence(3))) }
	for name, remove := range map[string]func(b *bundle){
		"a purge after days": func(b *bundle) {
			b.ageRecent("3 days")
			purge(b)
		},
		"a deletion after days": func(b *bundle) {
			b.ageRecent("3 days")
			b.must(b.stream().DeleteMsg(b.Context(), 2))
		},
		"a purge before adopt": func(b *bundle) {
			purge(b)
			b.runToEnd(0, "adopt", "--start-over", "--yes", "--wait", "1s")
		},
		"a purge under a release without the list": func(b *bundle) {
			old := testenv.StartBinary(b, testenv.ReleaseBinary(b, "0f45e2fc"), b.asRelay(b.with()), "run")
			b.requireRecorded(b.insert(1))
			requireLeaves(b, old)
			purge(b)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setupFresh(t)
			r := b.streaming()
			b.requireRecorded(b.insert(4))
			requireLeaves(t, r)
			b.awaitFreeSlot()
			remove(b)
			b.nats.Restart()
			before := b.stream().CachedInfo().State

			r = b.streaming()
			b.requireRecorded(b.insert(1))
			b.requireCount(before.LastSeq+1, before.Msgs+1)
			requireNotLogged(t, r, refillBegins)
			b.requireProblem("stream_gap", "lost or deleted")
			b.runToEnd(0, "verify", "--accept-gaps", "--yes")
			b.requireNoProblem("stream_gap")
		})
	}
}

// The power cut has also stopped the relay, for a day.
func TestOldLossAtTheEndIsRefilled(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	r := b.streaming()
	var ids []string
	b.loseEnd(func() []string {
		ids = append(ids, b.insert(3)...)
		return ids
	}, func() {
		r.Kill()
		b.ageRecent("1 day")
	})
	r = b.streaming()
	b.requireEvents(ids)
	b.requireHealed(r)
}

// The entries are over 10 minutes old only because the running relay has waited for NATS.
func TestOutageDoesNotAgeTheList(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	r := b.streaming()
	ids := b.recordEvents(func() []string { return b.insert(3) })
	b.nats.Stop()
	r.WaitLog("connection to NATS lost")
	b.exec(`update outbox_relay_recent set recorded_at = now() - interval '9 minutes 52 seconds'`)
	guest{bundle: b}.awaitRows(0, "outbox_relay_recent where recorded_at > now() - interval '10 minutes'")
	b.must(os.Truncate(firstBlock(b.nats.StoreDir()), 0))
	b.nats.Restart()
	b.requireEvents(ids)
	b.requireHealed(r)
}

// The stream's index and its last file are whole, so the server counts the messages that an earlier file has lost.
func TestLossThatNATSStillCountsIsRefilled(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	testenv.OneVariant(t, testenv.OldestNATS)
	t.Parallel()
	for _, version := range []string{testenv.OldestNATS, ""} {
		t.Run(cmp.Or(version, "current"), func(t *testing.T) {
			t.Parallel()
			c := setupCrashing(t, version)
			r := c.streaming()
			var ids []string
			publish := func(n int) {
				for range n {
					ids = append(ids, c.insertRow(`null`, `to_jsonb(repeat('x', 500000))`))
				}
				c.runToEnd(0, "wait")
			}
			publish(12)
			c.sync()
			publish(8)
			c.node.Terminate()
			c.must(os.Truncate(firstBlock(c.node.Store()), c.synced))
			c.node.Start()
			c.dialProcess(c.node)

			r.WaitLog(refillEnds)
			got := c.drain("billing")
			slices.Sort(got)
			if diff := firstDifference(slices.Compact(got), ids); diff != "" {
				t.Error(diff)
			}
		})
	}
}

// The stream's only server restarts between two looks, and the relay is connected to another one.
func TestUnseenPowerCutIsNotTakenForADeletion(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	nodes := testenv.NATSProcesses(t, testenv.NATSBinary(t, ""), 3)
	b.dialProcess(nodes[0])
	b.env["OUTBOX_STREAM_REPLICAS"] = "1"
	requireLeaves(t, b.streaming())
	home := slices.IndexFunc(nodes, func(n *testenv.NATSProcess) bool {
		_, err := os.Stat(firstBlock(n.Store()))
		return err == nil
	})
	b.dialProcess(nodes[(home+1)%3])
	r := b.streaming()
	block := firstBlock(nodes[home].Store())
	ids := b.recordEvents(func() []string { return b.insert(3) })
	synced := b.sizeOf(block)
	ids = append(ids, b.recordEvents(func() []string { return b.insert(3) })...)
	nodes[home].Terminate()
	b.must(os.Truncate(block, synced))
	nodes[home].Start()

	// If a look has gone unanswered, that counts as a restart.
	testenv.Eventually(t, "a refill or a report", func() bool {
		return strings.Contains(r.Logs(), refillEnds) || strings.Contains(r.Logs(), "messages 4 to 6, which are now lost or deleted")
	})
	b.runToEnd(0, "verify", "--repair", "--yes")
	if messages := b.stream().CachedInfo().State.Msgs; messages != uint64(len(ids)) {
		t.Errorf("the stream has %d of %d events", messages, len(ids))
	}
	b.requireNoProblem("stream_gap")
}

// No new event may take a lost sequence, since a consumer may have passed it. The start foresees deleted rows, and the refill itself
// finds that the others have changed.
func TestRefillWithoutARowStops(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	testenv.OneVariant(t, "changed")
	t.Parallel()
	for name, cleanup := range map[string]string{"deleted": `delete from events`, "changed": `update events set payload = '{}'`} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := &forgetful{bundle: setupFresh(t)}
			r := f.streaming()
			kept := f.recordEvents(func() []string { return f.insert(2) })
			f.save()
			f.recordEvents(func() []string { return f.insert(3) })
			f.exec(cleanup)
			f.cutPower()
			next := f.insert(1)
			requireEnd(t, r, 1, "the broker forgot messages 3 to 5", "adopt --stream-lost")
			requireEnd(t, f.start(), 1, "the broker forgot messages 3 to 5")
			f.requireCount(2, 2)

			f.awaitFreeSlot()
			f.runToEnd(0, "adopt", "--stream-lost", "--yes")
			f.streaming()
			f.requireEvents(slices.Concat(kept, next))
		})
	}
}

func TestRefillSendsNoEmptiedRow(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	f := &forgetful{bundle: setupFresh(t)}
	f.streaming()
	kept := f.recordEvents(func() []string { return f.insert(1) })
	f.save()
	lost := f.recordEvents(func() []string { return f.insert(3) })
	f.exec(`update events set payload = '{}' where id = $1`, lost[1])
	f.cutPower()
	f.requireEvents(slices.Concat(kept, []string{lost[0], lost[0], lost[2]}))
	f.requireProblem("stream_gap", "can't send again", lost[1])
}

func TestRefillFillsThePlaceOfAnEventThatNoLongerFits(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	f := &forgetful{bundle: setupFresh(t)}
	r := f.streaming()
	kept := f.recordEvents(func() []string { return f.insert(1) })
	f.save()
	large := f.insertRow(`null`, `to_jsonb(repeat('x', 100000))`)
	last := f.recordEvents(func() []string { return f.insert(1) })
	requireLeaves(t, r)
	f.cutPower()
	f.nats.RestartWith(func(o *server.Options) { o.MaxPayload = 50000 })
	f.streaming()
	f.requireEvents(slices.Concat(kept, kept, last))
	f.requireProblem("stream_gap", "can't send again", large)
	f.requireNoProblem("skipped")
}
