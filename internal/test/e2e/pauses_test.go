package e2e

import (
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"outbox-relay/internal/test/testenv"
)

// requireNoWaitForCopies fails if the relay has paused for the late copies of an earlier session.
func requireNoWaitForCopies(tb testing.TB, r *testenv.Relay) {
	tb.Helper()
	if strings.Contains(r.Logs(), "earlier session") {
		tb.Fatal("the relay has waited for copies, although none could be under way")
	}
}

// After a clean stop no copy is under way, so a message that shifts the events costs no wait.
func TestStartAfterAStrayMessage(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	r := b.streaming(noWindow)
	ids := b.insert(2)
	b.requireStatus("published", ids)
	requireLeaves(t, r)
	b.publish(nats.Header{"Nats-Msg-Id": {"stray"}})
	waiting := b.insert(5)
	r = b.streaming(noWindow)
	b.requireStatus("published", waiting)
	requireNoWaitForCopies(t, r)
	b.requireIDs(slices.Concat(ids, []string{"stray"}, waiting))
}

// The message ends the session. The process has seen all its copies answered, so the next session begins at once.
func TestStrayMessageWithTheRelaysHeaders(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	r := b.streaming(noWindow)
	ids := b.insert(2)
	b.requireStatus("published", ids)
	b.awaitRest()
	b.publish(nats.Header{"Nats-Msg-Id": {"stray"}, "Outbox-Position": {"1/0/10/1"}})
	later := b.insert(5)
	b.requireStatus("published", later)
	r.WaitLog("session resumed")
	requireNoWaitForCopies(t, r)
	b.requireIDs(slices.Concat(ids, []string{"stray"}, later))
}
