package e2e

import (
	"testing"

	"outbox-relay/internal/test/testenv"
)

// A relay that can't start writes its reason into the checkpoint. Before its first session there is none, and the attempt must not crash it.
func TestFirstStartOutlastsALongOutageOfNATS(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	// A statement-level trigger fires even if the update matches no row.
	b.exec(`create table attempts ();
		create function note_attempt() returns trigger language plpgsql security definer
			as 'begin insert into public.attempts default values; return null; end';
		create trigger note_attempt after update on outbox_relay_checkpoints for each statement execute function note_attempt()`)
	b.nats.Stop()

	r := b.start()
	testenv.Eventually(t, "an attempt to record the reason", func() bool {
		if !r.Running() {
			t.Fatal("the relay has ended")
		}
		return b.count(`select count(*) from attempts`) > 0
	})
	if checkpoints := b.count(`select count(*) from outbox_relay_checkpoints`); checkpoints != 0 {
		t.Fatalf("found %d checkpoints, but this test needs a relay without one", checkpoints)
	}

	b.nats.Restart()
	r.WaitLog("msg=streaming")
	b.requireStatus("published", b.insert(1))
}
