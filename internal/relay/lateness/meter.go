// Package lateness measures how long events wait, whatever the cause, and puts that into words. It does no I/O, and reads no clock.
package lateness

import (
	"slices"
	"time"

	"github.com/jackc/pglogrepl"
)

// Limit is how long an event may wait before that is a problem.
const Limit = 30 * time.Second

const (
	// maxProbes bounds the memory of a long outage. Beyond it, every other probe is dropped.
	maxProbes = 1024
	// spillPause is how long after Postgres has last spilled changes a delay can begin and still be put down to them.
	spillPause = time.Minute
)

// Probe is an answer of Postgres. Unless a comment says otherwise, the times in this package are by the relay's clock.
type Probe struct {
	// At is when the answer arrived.
	At time.Time
	// Clock is the time by Postgres's clock.
	Clock time.Time
	// Flushed is the end of the WAL that the walsender can read.
	Flushed pglogrepl.LSN
	// SpilledBytes is the slot's spill_bytes, or 0 if that can't be read.
	SpilledBytes int64
}

// Ack says when a stream has acknowledged an event.
type Ack struct {
	At time.Time
	// Commit is the event's commit time, by Postgres's clock.
	Commit time.Time
}

// Progress is the state of a session at one moment. A zero time means that there is no such event.
type Progress struct {
	// Read is the LSN up to which the slot was read.
	Read pglogrepl.LSN
	// OldestCommit is the commit time of the oldest event that was read and has no outcome yet, by Postgres's clock.
	OldestCommit time.Time
	// LastAck is about the latest event from the slot that was acknowledged.
	LastAck Ack
	// Sweeping is how long the search for pending rows has been trying to catch up.
	Sweeping time.Duration
	// Bulk is "backfill", "replay" or "refill", whichever has advanced last, and BulkAdvancedAt says when.
	Bulk           string
	BulkAdvancedAt time.Time
}

// Reading says how late a session is. Its durations are lower bounds.
type Reading struct {
	// Event is how long the oldest known event has waited for its ack.
	Event time.Duration
	// UnreadWAL is the age of the oldest WAL that isn't read yet. Nobody knows whether that has events.
	UnreadWAL time.Duration
	// Sweep is Progress.Sweeping.
	Sweep time.Duration
	// Bulk names the backfill, replay or refill that is advancing, or is empty.
	Bulk string
	// SpilledBytes is how much the walsender has written to disk during the delay, or just before it.
	SpilledBytes int64
}

// IsOverLimit reports whether events have waited for too long, or may have.
func (r Reading) IsOverLimit() bool { return max(r.Event, r.UnreadWAL, r.Sweep) > Limit }

// Meter dates WAL and commits by the probes that it has got. It outlives sessions, so that a new session doesn't hide a delay.
// The zero value is ready. Not safe for concurrent use.
type Meter struct {
	last Probe
	// unread has the probes that have found new WAL which isn't read yet, oldest first.
	unread []Probe
	// spilledBytes is the size of the latest series of spills, and spilledAt is when it last grew.
	spilledBytes int64
	spilledAt    time.Time
}

// AddProbe takes the next answer of Postgres.
func (m *Meter) AddProbe(p Probe) {
	if p.Flushed < m.last.Flushed { // a failover has lost WAL
		m.unread = nil
	}
	if len(m.unread) == maxProbes {
		m.thinProbes()
	}
	if p.Flushed != m.last.Flushed {
		m.unread = append(m.unread, p)
	}
	if growth := p.SpilledBytes - m.last.SpilledBytes; growth > 0 && !m.last.At.IsZero() {
		if p.At.Sub(m.spilledAt) > spillPause {
			m.spilledBytes = 0
		}
		m.spilledBytes += growth
		m.spilledAt = p.At
	}
	m.last = p
}

func (m *Meter) thinProbes() {
	kept := m.unread[:0]
	for i := 0; i < len(m.unread); i += 2 {
		kept = append(kept, m.unread[i])
	}
	m.unread = kept
}

// Measure returns how late a session is, and forgets the WAL that it has read.
func (m *Meter) Measure(now time.Time, p Progress) Reading {
	m.unread = slices.DeleteFunc(m.unread, func(probe Probe) bool { return probe.Flushed <= p.Read })
	r := Reading{Event: m.measureAge(p.OldestCommit, now), Sweep: p.Sweeping}
	if now.Sub(p.BulkAdvancedAt) <= Limit {
		r.Bulk = p.Bulk
	}
	if len(m.unread) == 0 {
		return r
	}
	behindSince := m.unread[0].At
	r.UnreadWAL = now.Sub(behindSince)
	// Behind a slow walsender, each event is acknowledged as soon as it is read, so none is ever seen waiting. The latest
	// ack stands for the events after it, until the WAL of that time is read.
	if p.LastAck.At.After(behindSince) {
		r.Event = max(r.Event, m.measureAge(p.LastAck.Commit, p.LastAck.At))
	}
	if behindSince.Sub(m.spilledAt) <= spillPause {
		r.SpilledBytes = m.spilledBytes
	}
	return r
}

// measureAge returns the age that a commit had at a time of the relay's clock. The two clocks needn't agree.
func (m *Meter) measureAge(commit, at time.Time) time.Duration {
	if commit.IsZero() || m.last.At.IsZero() {
		return 0
	}
	return max(0, m.last.Clock.Sub(commit)+at.Sub(m.last.At))
}
