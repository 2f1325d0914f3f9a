package telemetry

import (
	"time"

	"github.com/jackc/pglogrepl"
)

const (
	noteEvery = time.Second // the least time between two notes, and so the resolution of a lag
	maxNotes  = 4096        // about an hour at that pace; then every other note is dropped, and the resolution halves
)

// lagClock estimates the age of WAL. Postgres doesn't say when a position was written, so the clock notes
// how far WAL had come at which time, and looks up an LSN among these notes. The zero value is ready. Not
// safe for concurrent use.
type lagClock struct {
	notes []note // the oldest first; both at and end rise
}

// note says that WAL ended at end at that time, by the relay's clock.
type note struct {
	at  time.Time
	end pglogrepl.LSN
}

// note adds a note. It drops one that brings no new end, or comes too soon after the last one.
func (c *lagClock) note(at time.Time, end pglogrepl.LSN) {
	if n := len(c.notes); n > 0 {
		switch last := c.notes[n-1]; {
		case end < last.end: // another timeline, which says nothing of this one
			c.notes = c.notes[:0]
		case end == last.end:
			c.notes[n-1].at = at
			return
		case at.Sub(last.at) < noteEvery:
			return
		case n == maxNotes:
			c.thin()
		}
	}
	c.notes = append(c.notes, note{at, end})
}

// thin drops every other note. The first one stays, since the age of the oldest WAL is measured from it.
func (c *lagClock) thin() {
	kept := c.notes[:0]
	for i := 0; i < len(c.notes); i += 2 {
		kept = append(kept, c.notes[i])
	}
	c.notes = kept
}

// age returns an upper bound for the age of the oldest WAL after done, which is too high by at most the
// distance of two notes. 0 says that WAL ended at done when that was last noted. It drops the notes that
// done has passed, so done must not go back from call to call.
func (c *lagClock) age(now time.Time, done pglogrepl.LSN) time.Duration {
	for len(c.notes) > 1 && c.notes[1].end <= done {
		c.notes = c.notes[1:]
	}
	if len(c.notes) == 0 || c.notes[len(c.notes)-1].end <= done {
		return 0
	}
	return now.Sub(c.notes[0].at)
}
