package recording

import (
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/problem"
	"outbox-relay/outbox"
)

const (
	// standbyPatience is how long a slot in synchronized_standby_slots may lag without moving before that is reported. WAL that
	// no commit flushes can take 15 s to reach a standby.
	standbyPatience = 20 * time.Second
	// pageHeader is the largest size of a WAL page header. A standby that has all records can trail the insert position by that much.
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
