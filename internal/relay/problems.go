package relay

import (
	"context"
	"fmt"
	"slices"
	"time"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/problem"
)

// sessionProblems are the kinds that only a running session can observe.
var sessionProblems = []*problem.Kind{problem.RecordingRefused, problem.Invisible, problem.StandbySlotBehind, problem.Unrecorded, problem.Stalled,
	problem.HousekeepingPaused, problem.TableUnavailable, problem.RowsUnreadable, problem.SweepLate, problem.EventWaits, problem.Late, problem.BulkUnderWay,
	problem.TableLocked}

// Board returns the present problems of the relay. It is meant for package ops, which shows them. Safe for concurrent use.
func (r *Relay) Board() *problem.Board {
	r.refreshProblems()
	return r.report.Board
}

// addTrouble adds to a status the first problem that stops all events, and a stall.
func (r *Relay) addTrouble(s *Status) {
	problems := r.Board().List()
	if i := slices.IndexFunc(problems, func(p problem.Problem) bool { return p.Kind == problem.Stalled }); i >= 0 {
		s.Stalled = problems[i].What
		problems = slices.Delete(problems, i, i+1)
	}
	p, blocked := problem.FirstBlocking(problems)
	if blocked && p.Remedy != p.Kind.Remedy { // the probes have only this text
		p.What += ": " + p.Fault().PrintableRemedy()
	}
	switch {
	case s.State == Halted: // Run has returned
		s.Trouble = Trouble{Waiting, quote.HideValues(r.phase.Load().fatal)}
	case p.Kind == problem.Halted: // also during an attempt to resume, unless that waits for something else
		s.State = Halted
		s.Trouble = Trouble{r.halt.reason.Load().(Reason), p.What}
	case s.State == Stopping:
	case p.Kind == problem.SlowRecord:
		s.Trouble = Trouble{Reason(p.Subject), p.What}
	case blocked:
		s.Trouble = Trouble{Reason(p.Kind.Reason), p.What}
	case s.State == Standby && !r.takeover.checked.Load():
		s.Trouble = Trouble{NoTakeover, "checking whether it can take over"}
	}
}

// pollProblems is the step of the job that refreshes the board while nobody looks at it.
func (r *Relay) pollProblems(context.Context) (time.Duration, error) {
	r.refreshProblems()
	return time.Second, nil
}

// refreshProblems raises and clears the problems that no part reports by itself, because it is blocked.
func (r *Relay) refreshProblems() {
	r.refreshing.Lock()
	defer r.refreshing.Unlock()
	board := r.report.Board
	state := r.attemptState()
	if step, taken := r.starting.Current(); state == Starting && taken > slowAfter {
		reason := fmt.Sprintf("%s has taken %s so far", step, rough(taken))
		remedy := problem.SlowStart.Remedy
		if failure := r.natsFailure.Load(); failure != nil {
			reason += fmt.Sprintf(" (last attempt to reach NATS: %s)", fault.Of(*failure).What)
			remedy = fault.Of(*failure).Remedy
		}
		board.Raise(problem.SlowStart, "", "reason", reason, "remedy", remedy)
	} else {
		board.Clear(problem.SlowStart, "")
	}
	if state != Standby {
		board.Withdraw(problem.NoTakeover)
	}
	if state == Streaming { // the relay has taken over after all
		board.Cause(problem.NoTakeover).Forget()
	}
	var interruption error
	var slow Trouble
	if s := r.session.Load(); s != nil {
		interruption = s.interruption()
		slow = s.slowRecord()
		if !s.hasSignOfLock() {
			board.Clear(problem.TableLocked, "")
		}
		defer s.reportLateness() // after the problems that can explain it
	}
	if interruption != nil {
		board.Raise(problem.Interrupted, "", "reason", interruption)
	} else {
		board.Clear(problem.Interrupted, "")
	}
	if slow.Why != "" {
		board.Raise(problem.SlowRecord, string(slow.Reason), "reason", slow.Why)
	}
	board.ClearOthers(problem.SlowRecord, string(slow.Reason))
}

// slowAfter is how long a step may take before it counts as trouble: a statement of the recorder, a step of
// the housekeeper that delays it, or the start of a session.
const slowAfter = 5 * time.Second

// slowRecord says why the recorder has waited for long; zero: it has not, or it waits for a lock.
func (s *session) slowRecord() Trouble {
	_, taken := s.recording.Current()
	if taken <= slowAfter || s.recorder.State().LockWait > 0 {
		return Trouble{}
	}
	chore, kept := s.keeper.Activity.Current()
	if kept > slowAfter {
		return Trouble{Housekept, fmt.Sprintf("housekeeping (%s) has delayed the recorder for %s and ends by itself; see what application \"outbox-relay housekeeper\" waits for in pg_stat_activity", chore, rough(taken))}
	}
	return Trouble{SlowRecord, fmt.Sprintf("Postgres has not answered the recorder for %s: see what application \"outbox-relay recorder\" waits for in pg_stat_activity", rough(taken))}
}

// interruption says why nothing is stored at present; nil: it is.
func (s *session) interruption() error {
	since, why := s.sender.Interrupted()
	if why == nil {
		return nil
	}
	f := *fault.Of(why)
	f.What = fmt.Sprintf("publishing to the stream is interrupted: %s (for %s)", f.What, rough(time.Since(since)))
	return &f
}

// rough rounds a duration that grows, so that a text with it changes rarely.
func rough(d time.Duration) time.Duration {
	if d < time.Minute {
		return d.Round(5 * time.Second)
	}
	return d.Truncate(time.Minute)
}
