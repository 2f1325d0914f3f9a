package e2e

import (
	"cmp"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// The runbook for a deleted stream keeps the slot, and a mirror gets every event.
func TestDeletedStreamContinues(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	for _, version := range testenv.NATSVersions() {
		t.Run(cmp.Or(version, "newest"), func(t *testing.T) {
			t.Parallel()
			b := setupFresh(t)
			node := testenv.NATSProcesses(t, testenv.NATSBinary(t, version), 1)[0]
			b.dialProcess(node)
			r := b.streaming()
			_, err := b.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "MIRROR", Mirror: &jetstream.StreamSource{Name: "EVENTS"}})
			b.must(err)
			b.requireStatus("published", b.insert(250))
			b.awaitMirror(250)
			requireLeaves(t, r)
			b.awaitFreeSlot()
			requireWords(t, b.runToEnd(0, "adopt", "--stream-lost"), "nothing to do")
			b.must(b.js.DeleteStream(t.Context(), "EVENTS"))
			b.emitOne(`'{}'`) // only the slot has it
			later := b.insert(29)
			requireEnd(t, b.start(), 1, "adopt --stream-lost")

			requireWords(t, b.output("adopt", "--stream-lost", "--yes"), "continues at sequence 251", "Done.")
			r = b.streaming()
			b.requireStatus("published", later)
			requireWords(t, b.runToEnd(0, "verify", "--repair", "--yes"), "250 rows missing", "279  matched")
			if notes := b.requireFindings("").Notes; len(notes) > 0 {
				t.Error(notes)
			}
			requireLeaves(t, r)
			node.Terminate() // the stream must survive a restart, after which the mirror notices it at once
			node.Start()
			b.dialProcess(node)
			b.awaitMirror(280 + 250)
		})
	}
}

func (b *bundle) dialProcess(node *testenv.NATSProcess) {
	b.Helper()
	conn, err := nats.Connect(node.URL(), nats.RetryOnFailedConnect(true))
	b.must(err)
	b.Cleanup(conn.Close)
	b.js, err = jetstream.New(conn)
	b.must(err)
	b.env["OUTBOX_NATS_URL"] = node.URL()
}

func (b *bundle) awaitMirror(messages uint64) {
	b.Helper()
	testenv.Eventually(b, "the mirror to have all messages", func() bool {
		mirror, err := b.js.Stream(b.Context(), "MIRROR")
		return err == nil && mirror.CachedInfo().State.Msgs == messages
	})
}

// The same runbook, with the relay's own permissions, for a stream that lacks its last messages.
func TestRestoredStreamContinues(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	r := b.streaming()
	backup := b.requireStream(b.insert(3))
	lost := b.insert(2)
	b.requireStatus("published", lost)
	requireLeaves(t, r)
	b.forgetRecent()
	config := b.stream().CachedInfo().Config
	b.must(b.js.DeleteStream(t.Context(), "EVENTS"))
	b.makeStream(config)
	for _, m := range backup {
		b.republish(m)
	}
	b.insert(1)
	requireEnd(t, b.start(), 1, "adopt --stream-lost")
	b.awaitFreeSlot()
	requireWords(t, b.output("adopt", "--stream-lost", "--yes"), "from sequence 5 to 3", "mirrors", "Done.")
	b.streaming()
	b.requireFindings("missing " + lost[0] + ", missing " + lost[1])
	if report := b.requireFindings("", "--repair", "--yes"); report.Matched != 6 || report.Messages != 6 {
		t.Errorf("after the repair: %+v", report)
	}
}

// A power cut or a service's declaration can leave an empty stream. Moving its sequence must not look like a purge to verify.
func TestEmptiedStreamIsRepaired(t *testing.T) {
	t.Parallel()
	b := setupWithEmptiedStream(t)
	requireWords(t, b.adopt(0, b.with(), "--stream-lost"), "move the empty stream")
	b.streaming()
	b.runToEnd(0, "verify", "--repair", "--yes")
	b.requireCount(6, 3)
}

// Only an administrator can move the sequence, and the attempt without one leaves nothing in the way.
func TestDeletedStreamNeedsAdministrator(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupWithDeletedStream(t)
	requireWords(t, b.runToEnd(1, "adopt", "--stream-lost", "--yes"), "nats stream purge", "--seq=4")
	requireWords(t, b.adopt(0, b.with(), "--stream-lost"), "continues at sequence 4")
	requireWords(t, b.runToEnd(1, "verify"), " 3  missing")
}
