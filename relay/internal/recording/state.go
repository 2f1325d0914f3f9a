package recording

import (
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
)

// sharedState is the source of State. Safe for concurrent use.
type sharedState struct {
	walEnd            atomic.Uint64
	walAge            atomic.Int64
	lastCommit        atomic.Uint64
	replicated        atomic.Bool
	rowsWaiting       atomic.Int64
	recorded          atomic.Bool
	refused           atomic.Bool
	outcomesInvisible atomic.Bool
	awaitsVisibility  atomic.Bool
}

// State describes a recorder at one moment. Its fields are read one by one, so they need not fit exactly.
type State struct {
	WALEnd      pglogrepl.LSN // where WAL ended in the last round
	WALAge      time.Duration // of the oldest WAL that wasn't read and recorded then
	Replicated  bool          // Postgres sent only WAL that its standbys had
	LastCommit  pglogrepl.LSN // of the last event from the slot
	RowsWaiting int           // outcomes that could not be written to their rows yet
	HasRecorded bool          // an event was recorded, so the role had the privileges for it
	Refused     bool          // Postgres refuses to record, and the recorder keeps trying
	Invisible   bool          // events wait for a transaction that is committed but not visible yet
	Answers     uint64        // how many uses of the connection have ended
}

// State returns the recorder's state. Safe for concurrent use.
func (r *Recorder) State() State {
	s := &r.shared
	return State{WALEnd: pglogrepl.LSN(s.walEnd.Load()), WALAge: time.Duration(s.walAge.Load()), Replicated: s.replicated.Load(),
		LastCommit: pglogrepl.LSN(s.lastCommit.Load()), RowsWaiting: int(s.rowsWaiting.Load()), HasRecorded: s.recorded.Load(), Refused: s.refused.Load(),
		Invisible: s.outcomesInvisible.Load() || s.awaitsVisibility.Load(), Answers: r.conn.rounds.Load()}
}

// Recorded returns the LSN up to which all WAL is read and recorded. Safe for concurrent use.
func (r *Recorder) Recorded() pglogrepl.LSN { return r.tracker.Safe() }
