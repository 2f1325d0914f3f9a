package relay

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"outbox-relay/internal/wait"
)

// waitingAfter is how long events may wait for their transaction to be visible before that counts as
// trouble. A commit is visible within milliseconds, unless a synchronous standby is missing.
const waitingAfter = 10 * time.Second

// fullAfter is how long the pace of recording is measured, while the bound is full, before it is judged.
const fullAfter = 10 * time.Second

// watch finds out whether a session is stuck without an error.
//
// A session is stalled if events were read and are not recorded, both ends can be reached as far as is
// known, and for Config.StallAfter one of two things holds: nothing moved (no event was read, stored or
// recorded), or the recorder got no answer from Postgres. What is known to pass, or to need a correction
// elsewhere, is no stall: an interrupted stream, a large event on a slow link, a Postgres that refuses to
// write, a transaction that waits for a synchronous standby. Neither is a session that has nothing to do,
// for example while the walsender decodes changes of other tables.
type watch struct {
	limit time.Duration // Config.StallAfter

	last     sample    // the sample before
	moved    time.Time // when an event last moved, or there was none to move
	full     time.Time // since when the bound of unrecorded events is reached; zero: it isn't
	recorded uint64    // how many events were recorded at that time
	answered time.Time // when Postgres last answered the recorder, or there was nothing to ask

	verdict atomic.Pointer[verdict] // for Status; nil: there is none yet
}

// verdict is what is wrong with a session that has not failed. The zero value: nothing is.
type verdict struct {
	stalled   string // why it is stalled; empty: it isn't
	full      string // why the bound of unrecorded events delays it; empty: it doesn't
	invisible bool   // events have waited for long until their transaction is visible
}

// newWatch returns a watch that begins now: the time before doesn't count as a stall.
func newWatch(limit time.Duration, now time.Time) *watch {
	return &watch{limit: limit, moved: now, answered: now}
}

// sample is how far the pipeline is at one moment. Its counters begin with the session.
type sample struct {
	read, done, recorded uint64 // events that were read, that have an outcome, and whose outcome is recorded
	rounds               uint64 // answers that the recorder got
	waits                bool   // the pipeline waits for something that is known
}

// sample reads the counters, each by itself: they needn't fit exactly.
func (s *session) sample() sample {
	at := sample{done: s.publisher.chain.Done(), rounds: s.recorder.conn.rounds.Load()}
	at.read, at.recorded = s.publisher.tracker.Progress()
	at.waits = s.interruption() != "" || s.publisher.chain.Underway() || s.recorder.seen.refused.Load() || s.recorder.waits()
	return at
}

// observe takes a sample about every second, until ctx ends.
func (s *session) observe(ctx context.Context) error {
	w := s.watch
	for {
		now, sample := time.Now(), s.sample()
		v := verdict{stalled: w.look(now, sample), full: w.fill(now, sample)}
		v.invisible = s.recorder.waits() && now.Sub(w.moved) > waitingAfter
		s.reportStall(v.stalled)
		w.verdict.Store(&v)
		if s.guard.isRecorderBlocked() {
			s.guard.wake()
		}
		if err := wait.For(ctx, min(checkEvery, w.limit/4)); err != nil {
			return err
		}
	}
}

// reportStall logs that a stall has begun, continues or has ended.
func (s *session) reportStall(why string) {
	stall := s.ends.report.causes.stall
	if why != "" {
		stall.Fault("stalled", "reason", why)
	} else if last := s.watch.verdict.Load(); last != nil && last.stalled != "" {
		stall.Over("no longer stalled")
	}
}

// look judges the next sample, and returns why the pipeline is stalled; empty: it isn't.
func (w *watch) look(now time.Time, s sample) string {
	idle := s.read == s.recorded
	if idle || s.read != w.last.read || s.done != w.last.done || s.recorded != w.last.recorded {
		w.moved = now
	}
	if idle || s.rounds != w.last.rounds {
		w.answered = now
	}
	w.last = s
	switch silent, still := now.Sub(w.answered), now.Sub(w.moved); {
	case silent > w.limit:
		return fmt.Sprintf("for %s Postgres has not answered the recorder, and events wait to be recorded: "+
			"find the session that blocks the application \"outbox-relay recorder\" (pg_blocking_pids), and end that session; if there is none, restart the relay", silent.Round(time.Second))
	case still > w.limit && !s.waits:
		return fmt.Sprintf("for %s no event was read, stored or recorded, although events wait and both servers are connected: "+
			"keep the log, and restart the relay", still.Round(time.Second))
	}
	return ""
}

// fill judges the next sample, and returns why the bound of unrecorded events delays the session; empty: it
// doesn't. A flood fills the bound, too. That is no trouble as long as what fills it is recorded within a
// minute.
func (w *watch) fill(now time.Time, s sample) string {
	if s.read-s.recorded < unrecordedBound {
		w.full = time.Time{}
		return ""
	}
	if w.full.IsZero() {
		w.full, w.recorded = now, s.recorded
	}
	lasted := now.Sub(w.full)
	if pace := float64(s.recorded-w.recorded) / lasted.Seconds(); lasted < fullAfter || pace*time.Minute.Seconds() >= unrecordedBound {
		return ""
	}
	return fmt.Sprintf("%d events, the maximum, have waited to be recorded for %s: the relay reads no faster than Postgres records", unrecordedBound, rough(lasted))
}
