package recording

import (
	"errors"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/outbox"
	"outbox-relay/replication"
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

// The LSNs 100 and 200 were recorded a minute apart, and the delay is an hour.
func TestTakeConfirmable(t *testing.T) {
	for name, c := range map[string]struct {
		waited  time.Duration
		state   outbox.State
		want    pglogrepl.LSN
		wantErr error
	}{
		"neither is due":                  {waited: time.Hour - 1, state: outbox.State{WALEnd: 300, Standbys: outbox.NoStandbys}},
		"the first is due":                {waited: time.Hour, state: outbox.State{WALEnd: 300, Standbys: outbox.NoStandbys}, want: 100},
		"both are due":                    {waited: 2 * time.Hour, state: outbox.State{WALEnd: 200, Standbys: 200}, want: 200},
		"a standby lacks the checkpoint":  {waited: 2 * time.Hour, state: outbox.State{WALEnd: 300, Standbys: 299}},
		"an LSN is beyond the end of WAL": {waited: 2 * time.Hour, state: outbox.State{WALEnd: 199, Standbys: 199}, wantErr: replication.ErrMalformed},
	} {
		began := time.Now()
		confirms := confirmations{delay: time.Hour}
		confirms.add(100, began)
		confirms.add(200, began.Add(time.Minute))
		if got, err := confirms.takeConfirmable(began.Add(c.waited), c.state); got != c.want || !errors.Is(err, c.wantErr) {
			t.Errorf("%s: %d is confirmed, with the error %v", name, got, err)
		}
	}
}

// Under a steady flow, each new LSN takes the place of the last one. That must end, or no LSN would ever reach its time.
func TestSteadyFlowDoesNotPostponeConfirmations(t *testing.T) {
	c := confirmations{delay: heldParts * time.Second}
	began := time.Now()
	for n := range 5 {
		c.add(pglogrepl.LSN(100+n), began.Add(time.Duration(n)*400*time.Millisecond))
	}
	if got, err := c.takeConfirmable(began.Add(c.delay+time.Second), outbox.State{WALEnd: 200, Standbys: outbox.NoStandbys}); got != 102 || err != nil {
		t.Errorf("%d is confirmed, with the error %v", got, err)
	}
}
