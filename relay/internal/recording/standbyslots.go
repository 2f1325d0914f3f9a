package recording

import (
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/problem"
	"outbox-relay/outbox"
)

const (
	// standbyPatience is how long synchronized_standby_slots may stay behind without moving. WAL that no commit
	// flushes can take 15 s to reach a standby.
	standbyPatience = 20 * time.Second
	// pageHeader is how far the insert position can be past the end of the last record.
	pageHeader = 40
)

// standbySlots follows the slowest slot in synchronized_standby_slots. The walsender sends nothing past it.
type standbySlots struct {
	position pglogrepl.LSN
	since    time.Time // when it last moved, or had all WAL
}

// watchStandbySlots reports that the walsender waits for a standby.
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
