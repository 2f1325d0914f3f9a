package recording

import (
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
)

// sharedState holds the recorder's values that other goroutines read. They are documented at the type State. Safe for concurrent use.
type sharedState struct {
	walEnd            atomic.Uint64
	walAge            atomic.Int64
	lastCommit        atomic.Uint64
	replicated        atomic.Bool
	rowsWaiting       atomic.Int64
	recorded          atomic.Bool
	refused           atomic.Bool
	outcomesInvisible atomic.Bool
	// commitWaits counts the goroutines that wait for a commit to be visible, or to reach the synchronous standbys.
	commitWaits atomic.Int32
	// hasStandbys is true if synchronous_standby_names was set when it was last read.
	hasStandbys atomic.Bool
}

// beginCommitWait makes State.Invisible true, until the result is called.
func (s *sharedState) beginCommitWait() (end func()) {
	s.commitWaits.Add(1)
	return func() { s.commitWaits.Add(-1) }
}

// State describes a recorder. Its fields are read one by one, so they may be from slightly different moments.
type State struct {
	// WALEnd is the end of WAL when the recorder last checked.
	WALEnd pglogrepl.LSN
	// WALAge is the age of the oldest WAL that the relay hasn't finished processing, as of the recorder's last check.
	WALAge time.Duration
	// Replicated is true if synchronized_standby_slots is set, so that Postgres sends only WAL that its standbys have.
	Replicated bool
	// LastCommit is the commit LSN of the last event from the slot.
	LastCommit pglogrepl.LSN
	// RowsWaiting counts the rows that could not be updated yet, although their events are stored or parked.
	RowsWaiting int
	// HasRecorded is true once this session has written an event's outcome to Postgres. That proves that the relay's role is
	// allowed to make such writes.
	HasRecorded bool
	// Refused is true while writing the checkpoint fails and the recorder keeps trying.
	Refused bool
	// Invisible is true while events wait for a transaction that isn't visible yet, or that the synchronous standbys lack.
	Invisible bool
	// Answers counts the completed uses of the SQL connection. A growing count shows that Postgres is answering.
	Answers uint64
	// LockWait is how long the recorder has been waiting for a lock. It is 0 unless Postgres has just confirmed that wait.
	LockWait time.Duration
}

// State returns the recorder's state. Safe for concurrent use.
func (r *Recorder) State() State {
	s := &r.shared
	return State{WALEnd: pglogrepl.LSN(s.walEnd.Load()), WALAge: time.Duration(s.walAge.Load()), Replicated: s.replicated.Load(),
		LastCommit: pglogrepl.LSN(s.lastCommit.Load()), RowsWaiting: int(s.rowsWaiting.Load()), HasRecorded: s.recorded.Load(), Refused: s.refused.Load(),
		Invisible: s.outcomesInvisible.Load() || s.commitWaits.Load() > 0, Answers: r.conn.rounds.Load(), LockWait: r.conn.lockWait.measure()}
}

// Recorded returns the LSN up to which the relay has handled every event and saved the results in Postgres. Safe for concurrent use.
func (r *Recorder) Recorded() pglogrepl.LSN { return r.tracker.Safe() }
