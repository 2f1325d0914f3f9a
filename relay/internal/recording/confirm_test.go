package recording

import (
	"testing"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/outbox"
)

// What waits for OUTBOX_CONFIRM_DELAY is bounded, however long that is and however often
// something is recorded; each LSN waits for all of it, and for little longer.
func TestConfirmationsHeldAreBounded(t *testing.T) {
	for _, delay := range []time.Duration{0, time.Second, 3 * time.Minute, time.Hour} {
		const each = 50 * time.Millisecond
		c := confirmations{delay: delay}
		most := 0
		recorded := map[pglogrepl.LSN]time.Time{}
		now := time.Now()
		for n := range 3*int(delay/each) + 10 {
			now = now.Add(each)
			lsn := pglogrepl.LSN(100 + n)
			recorded[lsn] = now
			c.add(lsn, now)
			most = max(most, len(c.pending))
			if last := c.pending[len(c.pending)-1]; last.lsn != lsn || last.after != 0 {
				t.Fatalf("delay %s: LSN %s is recorded, and %+v is held last", delay, lsn, last)
			}
			for c.isDue(now) {
				if waited := now.Sub(recorded[c.pending[0].lsn]); waited < delay {
					t.Fatalf("delay %s: an LSN waits for %s", delay, waited)
				}
				c.pending = c.pending[1:]
			}
			if oldest := now.Add(-delay - delay/100 - 2*each); len(c.pending) > 0 && recorded[c.pending[0].lsn].Before(oldest) {
				t.Fatalf("delay %s: an LSN waits for %s", delay, now.Sub(recorded[c.pending[0].lsn]))
			}
		}
		if most > 1000 {
			t.Errorf("delay %s: %d LSNs are held", delay, most)
		}
	}
}

// While the application writes, the standby that Postgres waits for never has quite all WAL. What it has received since the last
// look is confirmed all the same, however much was recorded meanwhile.
func TestConfirmationsKeepUpWithAStandby(t *testing.T) {
	c, now := confirmations{}, time.Now()
	for end := pglogrepl.LSN(1000); end < 100_000; end += 1000 {
		for n := range pglogrepl.LSN(20) {
			c.add(end-20+n, now)
		}
		safe, err := c.takeConfirmable(now, outbox.State{WALEnd: end, Standbys: end - 1})
		if want := end - 1001; err != nil || end > 1000 && safe != want {
			t.Fatalf("WAL ends at %s: %s is confirmed (%v), not %s", end, safe, err, want)
		}
	}
}
