package recording

import (
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/outbox"
	"outbox-relay/internal/problem"
)

const (
	// standbyPatience is how long a slot in synchronized_standby_slots can be stuck before the relay reports a problem. Even a
	// healthy standby can look stuck for 15 s, if no commit flushes the newest WAL.
	standbyPatience = 20 * time.Second
	// pageHeader is the maximum size of a WAL page header, in bytes. A standby that is this close to the end of WAL counts as
	// caught up, since the gap may be just the header of a new page.
	pageHeader = 40
)

// standbySlots tracks the position of the slowest slot in synchronized_standby_slots. The walsender sends nothing past that position.
type standbySlots struct {
	position pglogrepl.LSN
	// since is when the slot last advanced, or was last fully caught up.
	since time.Time
}

// watchStandbySlots reports a problem if a standby's slot has held back the walsender for longer than standbyPatience.
func (r *Recorder) watchStandbySlots(state outbox.State) {
	s := &r.standbySlots
	if s.since.IsZero() || state.Standbys != s.position || state.Standbys >= state.WALEnd-pageHeader {
		s.position = state.Standbys
		s.since = time.Now()
	}
	if time.Since(s.since) > standbyPatience {
		r.report.Board.Raise(problem.StandbySlotBehind, "")
	} else {
		r.report.Board.Clear(problem.StandbySlotBehind, "")
	}
}
