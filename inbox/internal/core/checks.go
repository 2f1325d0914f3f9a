package core

import (
	"slices"
	"time"
)

const (
	// checkInterval is how often a process announces its subjects, and compares the durable consumer with the database.
	checkInterval = 5 * time.Second
	// outagePause is the delay after a server hasn't answered.
	outagePause = time.Second
	// dropDelay is how long a process must itself see that nobody wants a filter, before it removes that filter.
	dropDelay = 30 * time.Second
	// maxDoubts is how often checks must find something missing, or at the start get no answer from NATS, before the process ends.
	// A server of a cluster can lag behind the others.
	maxDoubts = 3
)

// View is the result of a check that has succeeded.
type View struct {
	State State
	// Link identifies the database's instance and the durable consumer. If it changes, the proof of order must begin again.
	Link string
	// Subjects are the filters whose messages this process handles.
	Subjects []string
	// Unwanted are the durable consumer's filters that no running process wants in full.
	Unwanted []string
	// HasRetries is true if a dead letter's column retry is true.
	HasRetries bool
	// NewestMark changes when an operator sets an event aside.
	NewestMark string
	// Window is the most messages that NATS delivers without an ack.
	Window int
	// MaxPull is the most messages that one pull may ask for.
	MaxPull int
	// MaxExpiry is the longest that a pull may wait, or 0 if there is no limit.
	MaxExpiry time.Duration
}

// CheckFault says why a check has failed.
type CheckFault string

// These are the faults of a check.
const (
	PostgresFailed CheckFault = "postgres"
	NATSFailed     CheckFault = "nats"
	// Electing means that JetStream has answered, but has no leader at present.
	Electing CheckFault = "electing"
	// Missing means that the stream or the durable consumer doesn't exist.
	Missing CheckFault = "missing"
	// Halted means that the database lets no event be handled at present.
	Halted CheckFault = "halted"
)

// checks is the state of the periodic check.
type checks struct {
	// view is the result of the last check that has succeeded.
	view View
	// isReady is true if the last check has succeeded. Only then does the process ask for the lease.
	isReady    bool
	hasStarted bool
	isRunning  bool
	// hasReconnected is true if the connection was lost since the running check began. Its state then can't begin a proof.
	hasReconnected bool
	nextAt         time.Duration
	// doubts counts the failed checks, since the last good one, that could end the process.
	doubts int
	// unwantedSince has the time since which each filter was unwanted in every check.
	unwantedSince map[string]time.Duration
}

func (p *Process) decideCheck() {
	c := &p.checks
	if c.isRunning || p.isStopping || !p.isDue(c.nextAt) {
		return
	}
	c.isRunning = true
	c.hasReconnected = false
	c.nextAt = p.now + checkInterval
	check := Check{IsStart: !c.hasStarted}
	if p.mayDropFilters() {
		check.Drop = p.listExpiredFilters()
		check.Held = len(p.turn.held.sorted)
	}
	p.emit(check)
}

// mayDropFilters reports whether the process holds every unacknowledged message, and the oldest one isn't for its handler.
func (p *Process) mayDropFilters() bool {
	return p.phase == pulling && p.turn.held.isProven() && (len(p.turn.held.sorted) == 0 || !p.isOwn(p.turn.held.sorted[0]))
}

func (p *Process) listExpiredFilters() []string {
	return slices.DeleteFunc(slices.Clone(p.checks.view.Unwanted), func(filter string) bool {
		since, isTimed := p.checks.unwantedSince[filter]
		return !isTimed || p.now-since < dropDelay
	})
}

// Checked reports that a check has succeeded.
func (p *Process) Checked(view View) {
	c := &p.checks
	if p.phase == pulling && view.Link != c.view.Link {
		p.endTurn(0)
	}
	if view.NewestMark != c.view.NewestMark && view.NewestMark != "" {
		p.endBackoffs() // the database looks for set-aside events only during an attempt
	}
	unwantedSince := map[string]time.Duration{}
	for _, filter := range view.Unwanted {
		since, isTimed := c.unwantedSince[filter]
		if !isTimed {
			since = p.now
		}
		unwantedSince[filter] = since
	}
	c.unwantedSince = unwantedSince
	c.view = view
	c.isRunning = false
	c.isReady = true
	c.hasStarted = true
	c.doubts = 0
	p.work.hasRetries = view.HasRetries
	if p.phase == starting && c.hasReconnected {
		c.nextAt = p.now
	} else if p.phase == starting {
		p.beginTurn()
	}
}

// CheckFailed reports that a check has failed.
func (p *Process) CheckFailed(fault CheckFault) {
	c := &p.checks
	c.isRunning = false
	c.isReady = false
	c.nextAt = p.now + outagePause
	c.unwantedSince = nil
	// An outage needn't end a turn that pulls already: each transaction verifies the link, and a pull has its own deadline.
	if p.phase == starting || fault == Missing || fault == Halted {
		p.yieldTurn(0)
	}
	if fault == Missing || fault == NATSFailed && !c.hasStarted {
		c.doubts++
		if c.doubts == maxDoubts {
			p.emit(GiveUp{})
			p.Stop()
		}
	}
}

// isOwn reports whether a message is for this process's handler.
func (p *Process) isOwn(m Message) bool { return matchesAny(p.checks.view.Subjects, m.Subject) }
