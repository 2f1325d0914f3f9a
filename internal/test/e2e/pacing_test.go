package e2e

import (
	"syscall"
	"testing"
	"time"

	"outbox-relay/internal/testenv"
)

// An even flow never leaves the recorder a round without outcomes. It must come to rest all the same.
func TestEvenFlowIsRecordedRarely(t *testing.T) {
	t.Parallel()
	b := setupFresh(t)
	b.migrate()
	b.streaming()
	b.exec(`create sequence records; grant all on records to public;
		create function count_record() returns trigger language plpgsql as 'begin perform nextval(''public.records''); return null; end';
		create trigger counted after update of stream_sequence on outbox_relay_checkpoints for each row execute function count_record()`)
	const events = 120
	began, pace := time.Now(), time.NewTicker(25*time.Millisecond)
	defer pace.Stop()
	for range events {
		<-pace.C
		b.insert(1)
	}
	testenv.Eventually(t, "the marks", func() bool { return b.count(`select count(*) from events where status = 'published'`) == events })
	if records, most := b.count(`select last_value from records`), 8+2*int(time.Since(began).Seconds()); records > most {
		t.Errorf("%d records for %d events, want at most %d", records, events, most)
	}
}

// A script's time limit ends wait with a line that says what is in doubt.
func TestWaitIsInterrupted(t *testing.T) {
	t.Parallel()
	b := setupFresh(t)
	b.migrate()
	waiting := testenv.StartRelay(t, b.asRelay(b.with()), "wait")
	waiting.WaitLog("start the relay")
	waiting.Signal(syscall.SIGTERM)
	requireEnd(t, waiting, 1, "stopped: not every event")
}
