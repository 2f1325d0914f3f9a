package relay

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"outbox-relay/internal/repeat"
	"outbox-relay/internal/transit"
	"outbox-relay/internal/wait"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

const (
	// The delay after a fatal error doubles from minHaltDelay to maxHaltDelay.
	minHaltDelay = time.Second
	maxHaltDelay = 15 * time.Second
	// resumedAfter is how long a relay must run or stand by before its halt is over. A session that halts at an
	// event streams for a moment first.
	resumedAfter = 3 * time.Second
	// superviseEvery is the interval of the checks for a stall and for the end of a halt.
	superviseEvery = 250 * time.Millisecond
)

// The reasons of a halt with Config.StayUp.
const (
	haltedAtEvent  Reason = "halted_event"
	haltedByStream Reason = "halted_stream"
	haltedByAccess Reason = "halted_access"
	haltedByConfig Reason = "halted_config"
	haltedByOther  Reason = "halted_other"
)

// errStalled says that the relay has ended a stalled session in order to start a new one.
var errStalled = errors.New("the session was stalled: starting a new one")

// haltState is the state of a relay with Config.StayUp. Such a relay does in its process what a supervisor
// otherwise does by restarting it. Run and superviseSession use the plain fields, never at the same time.
type haltState struct {
	trouble atomic.Pointer[Trouble] // the last fatal error; nil if the relay has resumed since
	cause   *repeat.Cause           // logs fatal errors
	logged  sync.Map                // the messages below warning level that were logged during this halt
	delay   time.Duration           // the last delay of this halt
	// restartAt is the number of recorded events from which on a stall ends the session. A restart that didn't
	// help is not repeated.
	restartAt uint64
}

// classifyHalt returns the reason for a fatal error.
func classifyHalt(err error) Reason {
	switch {
	case errors.As(err, new(*HaltError)):
		return haltedAtEvent
	case errors.As(err, new(*configError)):
		return haltedByConfig
	case environmental(err), lacksRight(err):
		return haltedByAccess
	case errors.Is(err, sink.ErrStream), errors.Is(err, sink.ErrNoStream), errors.Is(err, sink.ErrOwner):
		return haltedByStream
	}
	return haltedByOther
}

// pauseAfterFatal reports a fatal error, and waits until the next attempt is due or ctx ends. Like a new process,
// that attempt has new connections and examines the slot again.
func (r *Relay) pauseAfterFatal(ctx context.Context, err error) error {
	r.halt.trouble.Store(&Trouble{classifyHalt(err), err.Error()})
	r.phase.Store(&phase{state: Starting})
	r.halt.cause.Fault("halted; retrying", "error", err)
	r.report.metrics.sessions.Inc()
	if client := r.client.Swap(nil); client != nil {
		client.Close()
	}
	r.past.unreadable, r.past.trial, r.past.transit, r.past.replicated = nil, window.Trial{}, transit.History{}, false
	r.halt.delay = min(max(2*r.halt.delay, minHaltDelay), maxHaltDelay)
	return wait.For(ctx, r.halt.delay)
}

// runSupervisedSession runs a session. With Config.StayUp, superviseSession runs next to it.
func (r *Relay) runSupervisedSession(ctx context.Context) error {
	if !r.config.StayUp {
		return r.runSession(ctx)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	var supervisor sync.WaitGroup
	supervisor.Go(func() { cancel(r.superviseSession(ctx)) })
	defer supervisor.Wait()
	defer cancel(nil)
	err := r.runSession(ctx)
	if errors.Is(context.Cause(ctx), errStalled) && !r.fatal(err) {
		return errStalled
	}
	return err
}

// superviseSession ends the halt once the relay works again. It returns errStalled if a new session may end a
// stall, and nil when ctx ends.
func (r *Relay) superviseSession(ctx context.Context) error {
	workingSince := time.Now()
	for wait.For(ctx, superviseEvery) == nil {
		switch s := r.readStatus(); {
		case s.Stalled != "" && s.Totals.Recorded >= r.halt.restartAt:
			r.halt.restartAt = s.Totals.Recorded + 1
			return errStalled
		case s.State == Starting || s.State == Stopping:
			workingSince = s.At
		case s.At.Sub(workingSince) >= resumedAfter && r.halt.trouble.Swap(nil) != nil:
			r.halt.delay = 0
			r.halt.logged.Clear()
			r.halt.cause.Over("no longer halted")
		}
	}
	return nil
}

// applyTo shows the halt in a status, also during an attempt to resume. If that attempt waits for something else,
// the status keeps the newer cause.
func (h *haltState) applyTo(s Status) Status {
	if trouble := h.trouble.Load(); trouble != nil && s.Trouble.Reason != Waiting {
		s.State, s.Trouble = Halted, *trouble
	}
	return s
}

// haltFilter is a log handler that passes each message below warning level once during a halt. Otherwise every
// attempt would log its start.
type haltFilter struct {
	slog.Handler
	halt *haltState
}

func (f haltFilter) Handle(ctx context.Context, record slog.Record) error {
	if record.Level < slog.LevelWarn && f.halt.trouble.Load() != nil {
		if _, repeated := f.halt.logged.LoadOrStore(record.Message, true); repeated {
			return nil
		}
	}
	return f.Handler.Handle(ctx, record)
}
