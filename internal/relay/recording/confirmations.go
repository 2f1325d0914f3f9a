package recording

import (
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/outbox"
	"outbox-relay/replication"
)

// confirmations holds the LSNs that are recorded and not yet confirmed to the slot, in rising order. An LSN
// waits here for a snapshot that was taken after it was recorded, and for OUTBOX_CONFIRM_DELAY.
// Only the recorder's goroutine uses it.
type confirmations struct {
	delay     time.Duration  // OUTBOX_CONFIRM_DELAY; 0: the next comparison confirms
	pending   []confirmation // the lowest LSN first
	confirmed pglogrepl.LSN  // the last result of takeConfirmable that wasn't 0
}

// confirmation is one LSN that waits to be confirmed.
type confirmation struct {
	lsn   pglogrepl.LSN // everything below it is recorded
	after pglogrepl.LSN // the WAL position that the named standbys must have passed; 0: set by the next comparison
	began time.Time     // when it, or an LSN whose place it took, began to wait
	due   time.Time     // when the delay is over
}

// heldParts bounds the memory of a long delay: LSNs that are recorded within the same 1/heldParts of the
// delay share one entry, so there are never many more entries than that.
const heldParts = 256

// add adds an LSN that was recorded at now. It replaces the last entry if that one has waited for less than
// 1/heldParts of the delay. The entry keeps the time at which the first of its LSNs began to wait, so a
// steady flow of events can't postpone it forever.
func (c *confirmations) add(lsn pglogrepl.LSN, now time.Time) {
	next := confirmation{lsn: lsn, began: now, due: now.Add(c.delay)}
	if last := len(c.pending) - 1; last >= 0 && now.Sub(c.pending[last].began) < c.delay/heldParts {
		next.began = c.pending[last].began
		c.pending = c.pending[:last]
	}
	c.pending = append(c.pending, next)
}

// restartDelay makes every LSN wait for the whole delay again. The delay gives NATS the time to sync its files, and a server that
// has lost power syncs nothing.
func (c *confirmations) restartDelay(now time.Time) {
	for i := range c.pending {
		c.pending[i].due = now.Add(c.delay)
	}
}

// isDue reports whether the delay of the first LSN is over, so that only a comparison of the publication is missing.
func (c *confirmations) isDue(now time.Time) bool {
	return len(c.pending) > 0 && !now.Before(c.pending[0].due)
}

// takeConfirmable returns the highest LSN that may be confirmed, or 0 if none may, and removes it and all lower ones.
// state must come from a snapshot that was taken after they were recorded.
//
// If synchronized_standby_slots names standbys, they must first have received the commit that recorded the
// checkpoint. Otherwise a promoted standby could have a slot that is ahead of its checkpoint.
//
// An LSN beyond the end of WAL is an error, since it must have arrived damaged. If it were confirmed, the
// slot would skip events that are still to come.
func (c *confirmations) takeConfirmable(now time.Time, state outbox.State) (safe pglogrepl.LSN, err error) {
	for i := len(c.pending) - 1; i >= 0 && c.pending[i].after == 0; i-- {
		c.pending[i].after = state.WALEnd
	}
	n := 0
	for _, p := range c.pending {
		if p.lsn > state.WALEnd {
			return 0, fmt.Errorf("%w: everything up to %s is done, but WAL ends at %s", replication.ErrMalformed, p.lsn, state.WALEnd)
		}
		if state.Standbys < p.after || now.Before(p.due) {
			break
		}
		safe = p.lsn
		n++
	}
	c.pending = append(c.pending[:0], c.pending[n:]...)
	c.confirmed = max(c.confirmed, safe)
	return safe, nil
}
