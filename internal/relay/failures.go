package relay

// This file decides how the supervisor reacts to the error that has ended a session.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/base/backoff"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/replication"
	"outbox-relay/sink"
)

type reaction int

const (
	stopAtOnce reaction = iota
	// retryForAWhile begins new sessions until they have made no progress for unexpectedLimit.
	retryForAWhile
	retryForever
)

const (
	// unexpectedLimit is how long unexpected errors may keep coming. It outlasts the failover of a managed service.
	unexpectedLimit = 2 * time.Minute
	// steadyAfter is how long a session must last for its error to count as a new one.
	steadyAfter = time.Minute
)

// errGaveUp marks an error that has kept coming for unexpectedLimit.
var errGaveUp = fmt.Errorf("gave up after %s without progress", unexpectedLimit)

// chooseReaction classifies the error of a session. An error such as a wrong password is a mistake at the first start. Once the
// relay has worked, the same error means that something has changed, and may change back.
func (r *Relay) chooseReaction(err error) reaction {
	class := errclass.Of(err)
	wasReady := r.past.Streamed || r.takeover.succeeded.Load()
	switch {
	case errors.Is(err, errGaveUp):
		return stopAtOnce
	case err == nil, errors.Is(err, context.Canceled):
		return retryForever
	case class.Is(errclass.Environment) && wasReady, class.Is(errclass.PermissionDenied) && r.hasRecorded.Load():
		return retryForever
	case class.Is(errclass.Unexpected) && (wasReady || r.past.HasReachedSlot):
		return retryForAWhile
	case class.Is(errclass.StreamInDoubt) && wasReady && !r.past.Halted:
		return retryForAWhile
	case class.Is(errclass.Transient) && !class.Is(errclass.Environment|errclass.PermissionDenied):
		return retryForever
	}
	return stopAtOnce
}

// isFatal reports whether the error ends the relay.
func (r *Relay) isFatal(err error) bool { return r.chooseReaction(err) == stopAtOnce }

// sessionProgress is how far the sessions of this process have got. If a session changes it, that session has achieved something.
type sessionProgress struct {
	recordedEvents uint64
	// handled is the highest LSN up to which a session has had nothing left to do.
	handled pglogrepl.LSN
	// permanentFailures counts the places in the slot that the relay has decided to skip.
	permanentFailures int
}

func (r *Relay) readProgress() sessionProgress {
	return sessionProgress{recordedEvents: r.report.Metrics.Totals.Recorded.Load(), handled: r.handled,
		permanentFailures: r.past.SlotFailures.CountPermanent()}
}

// sessionEnd describes a session that has ended.
type sessionEnd struct {
	err         error
	at          time.Time
	lasted      time.Duration
	hasAdvanced bool
}

// limitRetries returns a fatal error if unexpected errors have kept coming for too long, and otherwise the session's error.
func (r *Relay) limitRetries(end sessionEnd) error {
	// A walsender can decode for minutes before it fails at the same place again.
	wasSteady := end.lasted > steadyAfter && !r.past.SlotFailures.IsStuck()
	// Two relays that have the same error take turns at the slot.
	isHandover := errors.Is(end.err, errclass.ErrSlotFree) || errors.Is(end.err, replication.ErrSlotInUse)
	reaction := r.chooseReaction(end.err)
	if end.hasAdvanced || wasSteady || reaction == retryForever && (!isHandover || end.lasted > steadyAfter) {
		r.failingSince = time.Time{}
	}
	if reaction != retryForAWhile {
		return end.err
	}
	if r.failingSince.IsZero() {
		r.failingSince = end.at
	}
	if end.at.Sub(r.failingSince) < unexpectedLimit {
		return end.err
	}
	return describeGivingUp(r.server.ExplainWalsender(end.err))
}

func describeGivingUp(err error) error {
	server := "Postgres"
	cause := errGaveUp
	if errclass.Of(err).Is(errclass.StreamInDoubt) {
		server = "NATS"
		cause = errors.Join(errGaveUp, err) // a halt gets its reason from err
	}
	last := fault.Of(err)
	return &fault.Error{What: fmt.Sprintf("%s: %s", errGaveUp, last.What), Cause: cause,
		Remedy: cmp.Or(last.Remedy, "fix the cause that the log of "+server+" shows, and start the relay: the slot keeps all events")}
}

// adviseWaiting replaces the remedy for a stream that seems to be missing with one that is also right for an intact stream.
// It returns other errors unchanged.
func adviseWaiting(err error) error {
	f := fault.Of(err)
	if f.Remedy != fault.StreamLostRemedy || !errclass.Of(err).Is(errclass.StreamInDoubt) {
		return err
	}
	return &fault.Error{What: f.What, Remedy: fault.AwaitStream, Cause: err}
}

// retryDelay returns the pause before the next session. It grows with each attempt, and half of it is
// random. If the slot is in use, it is constant, so that a successor takes over within a second. It also stays
// short while no primary can be reached or a table is locked: a switchover or a migration can end at any moment.
func retryDelay(err error, attempt int) time.Duration {
	if errors.Is(err, replication.ErrSlotInUse) {
		return standbyPause
	}
	longest := sink.Backoff.Delay(attempt)
	if errclass.Of(err).Is(errclass.PrimaryAway) || postgres.IsLockConflict(err) {
		longest = min(longest, time.Second)
	}
	return backoff.Jitter(longest)
}
