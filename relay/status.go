package relay

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/replication"
)

// State is what the relay is doing. Metrics and the page show it by this name.
type State string

const (
	Starting    State = "starting"    // connecting, checking, matching
	Standby     State = "standby"     // another relay holds the slot
	Backfilling State = "backfilling" // publishing the pending rows of the table
	Streaming   State = "streaming"   // reading and publishing
	Stopping    State = "stopping"    // draining
	Halted      State = "halted"      // ended by an error that waiting can't fix
)

// Status describes a relay at one moment. Health, metrics and the status page show it. Totals count since
// the process started. While no session streams, InFlight, Unrecorded, RowsWaiting and the received and
// confirmed LSNs are what the last session left.
type Status struct {
	At      time.Time // when it was read, by the relay's clock
	State   State
	Trouble Trouble // what prevents progress, if it is known
	Stalled string  // why the session is stalled, and what to do about it; empty: it isn't
	Others  string  // a subject on which others publish to the stream lately, which slows the relay down; empty: they don't
	Restart bool    // a restart may help if the session is stalled
	// Postgres and NATS say whether the relay is connected to them. While no session runs, Postgres is the outcome
	// of the last attempt.
	Postgres, NATS bool

	Totals      Totals
	InFlight    InFlight
	Unrecorded  int           // events that were read and are not recorded yet, including those in flight
	RowsWaiting int           // outcomes that could not be written to their rows yet
	Recording   time.Duration // how long the recorder has waited for Postgres, or for the housekeeping, by now; 0: it doesn't wait
	Backfill    Backfill
	WAL         WAL
	Slot        *replication.Slot // as Postgres had it up to a minute ago; nil: not known
}

// Totals count events since the process started.
type Totals struct {
	Published, Bytes, Parked, Recorded uint64
	Latencies                          []Latency // of events of the slot, by rising limits
	LatencySum                         float64   // seconds from commit to ack, summed over the events of Latencies
}

// Latency says how many events were acknowledged at most so many seconds after their commit.
type Latency struct {
	Seconds float64
	Events  uint64
}

// InFlight is what was sent and has no outcome yet, and how much that may be.
type InFlight struct {
	Events, EventsLimit int
	Bytes, BytesLimit   int
	Oldest              time.Time // commit time of the first of these events; zero: there is none, or it came from the table
}

// Backfill is the progress of the present backfill, or of the last one: its rows, and how many are left.
type Backfill struct{ Rows, Left int }

// WAL holds positions in WAL. End is where WAL ended at the recorder's last look, at most about a second
// ago; 0: no session streams. Received is how far the reader is, and Confirmed what the slot was told.
type WAL struct {
	End, Received, Confirmed pglogrepl.LSN
	Age                      time.Duration // of the oldest WAL that isn't read, or whose outcomes aren't recorded, to about a second; 0: there is none
}

// MaxUnrecorded is the upper limit of Status.Unrecorded. When it is reached, nothing more is read until
// events are recorded.
const MaxUnrecorded = unrecordedBound

// Reason classifies what prevents progress. It is a label of a metric, so its values are part of the
// contract.
type Reason string

const (
	Waiting     Reason = "waiting"      // no session runs, or one takes long to begin
	NoTakeover  Reason = "no_takeover"  // the relay stands by, and could not take over
	Interrupted Reason = "interrupted"  // publishing to the stream is interrupted
	Refused     Reason = "refused"      // Postgres refuses to record outcomes
	Invisible   Reason = "invisible"    // events wait until their transaction is visible
	SlowRecord  Reason = "slow_record"  // Postgres takes long to answer the recorder
	Housekept   Reason = "housekeeping" // housekeeping delays the recorder
	Unrecorded  Reason = "unrecorded"   // as many events as allowed are not recorded yet
)

// Reasons lists all reasons.
var Reasons = []Reason{Waiting, NoTakeover, Interrupted, Refused, Invisible, SlowRecord, Housekept, Unrecorded,
	haltedAtEvent, haltedByStream, haltedByAccess, haltedByConfig, haltedByOther}

// Trouble is what prevents progress at present, as far as is known. The zero value says that nothing does,
// or that there is nothing to do.
type Trouble struct {
	Reason Reason
	Why    string // a sentence for people
}

// trouble returns the zero Trouble if why is empty.
func trouble(reason Reason, why string) Trouble {
	if why == "" {
		return Trouble{}
	}
	return Trouble{reason, why}
}

// slowAfter is how long a step may take before it counts as trouble: a statement of the recorder, a step of
// the housekeeper that delays it, or the start of a session.
const slowAfter = 5 * time.Second

// work records which step is in progress and since when, for steps that can take long. Safe for concurrent
// use.
type work struct{ now atomic.Pointer[step] }

// step is the one in progress.
type step struct {
	what  string
	since time.Time
}

func (w *work) begin(what string) { w.now.Store(&step{what, time.Now()}) }
func (w *work) end()              { w.now.Store(nil) }

// taken returns the step in progress, and how long it has taken by now; 0: there is none.
func (w *work) taken() (what string, d time.Duration) {
	if s := w.now.Load(); s != nil {
		return s.what, time.Since(s.since)
	}
	return "", 0
}

// Status returns how the relay is. Safe for concurrent use.
func (r *Relay) Status() Status { return r.halt.applyTo(r.readStatus()) }

// readStatus returns the status of the present attempt, without an earlier halt.
func (r *Relay) readStatus() Status {
	phase, m := r.phase.Load(), &r.report.metrics.totals
	s := Status{At: time.Now(), State: phase.state,
		Restart: !r.past.unclean.Load() || r.recorded(), Postgres: r.reached.Load(),
		Totals:   Totals{Published: m.published.Load(), Bytes: m.bytes.Load(), Parked: m.parked.Load(), Recorded: m.recorded.Load()},
		Backfill: Backfill{Rows: int(m.backfill.Load()), Left: int(m.backfillLeft.Load())},
	}
	s.Totals.Latencies, s.Totals.LatencySum = r.report.metrics.latencies()
	if l := r.vitals.last.Load(); l != nil && time.Since(l.at) < lookValid {
		s.Slot = l.slot
	}
	if client := r.client.Load(); client != nil {
		s.NATS = client.Connected()
	}
	session := r.session.Load()
	if session != nil {
		s.State = session.state.Load().(State)
		session.describe(&s)
	} else if last := r.past.last.Load(); last != nil && s.State != Standby { // another relay has what it left
		s.InFlight, s.Unrecorded, s.RowsWaiting, s.WAL = last.InFlight, last.Unrecorded, last.RowsWaiting, last.WAL
		s.InFlight.Oldest, s.WAL.End, s.WAL.Age = time.Time{}, 0, 0
	}
	switch {
	case s.State == Starting || s.State == Halted:
		s.Trouble = r.startTrouble(phase)
	case s.State == Standby:
		s.Trouble, s.Backfill = trouble(NoTakeover, r.rehearsal.couldNot()), Backfill{}
	case s.State != Stopping && session != nil:
		s.Trouble = session.trouble()
	}
	return s
}

// startTrouble says why no session runs.
func (r *Relay) startTrouble(p *phase) Trouble {
	if p.why != "" {
		return Trouble{Waiting, p.why}
	}
	if what, taken := r.starting.taken(); taken > slowAfter {
		return Trouble{Waiting, fmt.Sprintf("%s has taken %s so far", what, rough(taken))}
	}
	return Trouble{}
}

// describe adds what is of the session.
func (s *session) describe(to *Status) {
	if v := s.watch.verdict.Load(); v != nil {
		to.Stalled = v.stalled
	}
	chain := s.publisher.chain
	to.InFlight = InFlight{EventsLimit: s.limits.Messages, BytesLimit: s.limits.Bytes, Oldest: chain.Oldest()}
	to.InFlight.Events, to.InFlight.Bytes = chain.InFlight()
	to.Others = *s.publisher.others.Load()
	to.Unrecorded = s.publisher.tracker.Len()
	to.RowsWaiting = int(s.recorder.seen.rowsWaiting.Load())
	_, to.Recording = s.recorder.conn.work.taken()
	confirmed := s.wal.Confirmed()
	to.WAL = WAL{End: pglogrepl.LSN(s.recorder.seen.walEnd.Load()), Received: max(pglogrepl.LSN(s.reader.received.Load()), confirmed), Confirmed: confirmed,
		Age: time.Duration(s.recorder.seen.walAge.Load())}
}

// trouble is what is in the way of a session that runs.
func (s *session) trouble() Trouble {
	if why := s.interruption(); why != "" {
		return Trouble{Interrupted, why}
	}
	if s.recorder.seen.refused.Load() {
		return Trouble{Refused, "Postgres refuses to record outcomes"}
	}
	if slow := s.slowRecord(); slow.Why != "" {
		return slow
	}
	v := s.watch.verdict.Load()
	switch {
	case v == nil:
		return Trouble{}
	case v.invisible:
		return Trouble{Invisible, "a committed transaction with events isn't visible yet: is a synchronous standby missing?"}
	}
	return trouble(Unrecorded, v.full)
}

// slowRecord says what holds the recorder up.
func (s *session) slowRecord() Trouble {
	_, taken := s.recorder.conn.work.taken()
	if taken <= slowAfter {
		return Trouble{}
	}
	chore, kept := s.keeper.work.taken()
	if kept > slowAfter {
		return Trouble{Housekept, fmt.Sprintf("housekeeping (%s) has delayed the recorder for %s and ends by itself; see what application \"outbox-relay housekeeper\" waits for in pg_stat_activity", chore, rough(taken))}
	}
	return Trouble{SlowRecord, fmt.Sprintf("Postgres has not answered the recorder for %s: see what application \"outbox-relay recorder\" waits for in pg_stat_activity", rough(taken))}
}

// interruption says why nothing is stored at present; empty: it is.
func (s *session) interruption() string {
	if since, why := s.publisher.chain.Interrupted(); why != nil {
		return fmt.Sprintf("publishing to the stream is interrupted: %s (for %s)", why, rough(time.Since(since)))
	}
	return ""
}

// rough rounds a duration that grows, so that what is said of it changes rarely.
func rough(d time.Duration) time.Duration {
	if d < time.Minute {
		return d.Round(5 * time.Second)
	}
	return d.Round(time.Minute)
}
