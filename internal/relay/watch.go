package relay

import (
	"context"
	"fmt"
	"time"

	"outbox-relay/internal/problem"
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
// write, a lock, a transaction that waits for a synchronous standby. Neither is a session that has nothing to do,
// or only a part of a transaction, while the walsender decodes changes of other tables.
type watch struct {
	limit time.Duration // Config.StallAfter

	last     sample    // the sample before
	moved    time.Time // when an event last moved, or there was none to move
	full     time.Time // since when the bound of unrecorded events is reached; zero: it isn't
	recorded uint64    // how many events were recorded at that time
	answered time.Time // when Postgres last answered the recorder, or there was nothing to ask
	visible  time.Time // when nothing last waited for a transaction to be visible, or an event was recorded
}

// newWatch returns a watch that begins now: the time before doesn't count as a stall.
func newWatch(limit time.Duration, now time.Time) *watch {
	return &watch{limit: limit, moved: now, answered: now, visible: now}
}

// sample is how far the pipeline is at one moment. Its counters begin with the session.
type sample struct {
	read, done, recorded uint64 // events that were read, that have an outcome, and whose outcome is recorded
	rounds               uint64 // answers that the recorder got
	waits                bool   // the pipeline waits for something that is known
	awaitsLock           bool   // Postgres has just confirmed that the recorder waits for a lock
}

// sample reads the counters, each by itself: they needn't fit exactly.
func (s *session) sample() sample {
	recorder := s.recorder.State()
	at := sample{done: s.sender.Done(), rounds: recorder.Answers, awaitsLock: recorder.LockWait > 0}
	at.read, at.recorded = s.tracker.Progress()
	at.waits = s.interruption() != nil || s.sender.Underway() || recorder.Refused || recorder.Invisible || s.pipeline.AwaitsCommit() ||
		at.awaitsLock || s.report.Board.Has(problem.RequestAwaitsLock)
	return at
}

// observe is the step of the job that takes and judges a sample, about every second.
func (s *session) observe(context.Context) (time.Duration, error) {
	w, now, sample := s.watch, time.Now(), s.sample()
	board := s.report.Board
	if why := w.judgeStall(now, sample); why != "" {
		board.Raise(problem.Stalled, "", "reason", why)
	} else {
		board.Clear(problem.Stalled, "")
	}
	if why := w.judgeBound(now, sample); why != "" {
		board.Raise(problem.Unrecorded, "", "reason", why)
	} else {
		board.Clear(problem.Unrecorded, "")
	}
	if w.judgeVisibility(now, s.recorder.State().Invisible) {
		board.Raise(problem.Invisible, "")
	} else {
		board.Clear(problem.Invisible, "")
	}
	if subject := s.sender.SharedSubject(); subject == "" {
		board.Clear(problem.StreamShared, "")
	} else if !board.Has(problem.StreamShared) { // a setting needs no reminder each minute
		board.Raise(problem.StreamShared, "", "stream", s.conns.Stream.Name, "subject", subject)
	}
	s.guard.WakeIfRecorderBlocked()
	return min(time.Second, w.limit/4), nil
}

// judgeStall judges the next sample, and returns why the pipeline is stalled; empty: it isn't.
func (w *watch) judgeStall(now time.Time, s sample) string {
	idle := s.read == s.recorded
	if idle || s.waits || s.read != w.last.read || s.done != w.last.done || s.recorded != w.last.recorded {
		w.moved = now
	}
	if idle || s.awaitsLock || s.rounds != w.last.rounds {
		w.answered = now
	}
	if s.recorded != w.last.recorded {
		w.visible = now
	}
	w.last = s
	switch silent, still := now.Sub(w.answered), now.Sub(w.moved); {
	case silent > w.limit:
		return fmt.Sprintf("for %s Postgres has not answered the recorder, and events wait to be recorded: "+
			"see what application \"outbox-relay recorder\" waits for in pg_stat_activity", silent.Round(time.Second))
	case still > w.limit:
		return fmt.Sprintf("for %s no event was read, stored or recorded, although events wait and both servers are connected: "+
			"keep the log, and restart the relay", still.Round(time.Second))
	}
	return ""
}

// judgeBound judges the next sample, and returns why the bound of unrecorded events delays the session; empty: it
// doesn't. A flood fills the bound, too. That is no trouble as long as what fills it is recorded within a
// minute.
func (w *watch) judgeBound(now time.Time, s sample) string {
	if s.read-s.recorded < MaxUnrecorded {
		w.full = time.Time{}
		return ""
	}
	if w.full.IsZero() {
		w.full, w.recorded = now, s.recorded
	}
	lasted := now.Sub(w.full)
	if pace := float64(s.recorded-w.recorded) / lasted.Seconds(); lasted < fullAfter || pace*time.Minute.Seconds() >= MaxUnrecorded {
		return ""
	}
	return fmt.Sprintf("%d events, the maximum, have waited to be recorded for %s: the relay reads no faster than Postgres records", MaxUnrecorded, rough(lasted))
}

// judgeVisibility reports whether events have waited for long until their transaction is visible.
func (w *watch) judgeVisibility(now time.Time, waits bool) bool {
	if !waits {
		w.visible = now
	}
	return now.Sub(w.visible) > waitingAfter
}
