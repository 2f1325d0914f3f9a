package core

import (
	"math"
	"time"
)

// Config has the options that the decisions depend on.
type Config struct {
	// Batch is the most events in one transaction. It is at least 1.
	Batch int
	// Timeout limits each transaction.
	Timeout time.Duration
	// Concurrency is the most transactions at a time. It is at least 1.
	Concurrency int
	// TimeLimit is how long an event may keep failing before it becomes a dead letter, or 0 if there is no limit.
	TimeLimit time.Duration
}

// phase is the stage of a turn. A turn is the time from taking the lease until the process has given its messages back.
type phase int

const (
	// waiting is the time between two turns.
	waiting phase = iota
	// leasing waits for the answer to a request for the lease.
	leasing
	// starting waits for the check whose state begins the proof of order.
	starting
	// pulling receives and handles messages.
	pulling
	// draining waits for the last messages of the pull, and for the running transactions.
	draining
)

// Process is the state of one running consumer. It is not safe for concurrent use.
type Process struct {
	config Config
	// now is the time since the process began.
	now time.Duration
	// wakeAt is the earliest time in the future that the current decision has asked about.
	wakeAt  time.Duration
	actions []Action

	phase phase
	// resumeAt is the earliest time for the next turn.
	resumeAt   time.Duration
	isStopping bool
	// turn is set while the phase is pulling or draining.
	turn *turn

	checks   checks
	lease    lease
	work     work
	failures failures

	// silences counts the turns in a row that ended because NATS was silent or the connection was lost.
	silences int
	// gaps counts the turns in a row that ended at a gap in the deliveries.
	gaps int
}

// New returns a process at the time 0.
func New(config Config) *Process {
	return &Process{config: config, work: work{batchSize: 1}, failures: failures{bySequence: map[uint64]*failure{}}}
}

// SetTime sets the time since the process began. Call it before each report.
func (p *Process) SetTime(now time.Duration) { p.now = now }

// Decide returns the next actions, in order. Call it again after the next report, or at wakeAt if that comes first.
func (p *Process) Decide() (actions []Action, wakeAt time.Duration) {
	p.wakeAt = math.MaxInt64
	p.decidePull()
	p.decideWork()
	p.decideGiveBack()
	p.decideLease()
	p.decideCheck()
	actions = p.actions
	p.actions = nil
	return actions, p.wakeAt
}

// Stop lets the running transactions finish, gives the messages back, and begins nothing new.
func (p *Process) Stop() {
	p.isStopping = true
	p.endTurn(0)
}

// IsDone reports whether the process has stopped, and no transaction runs or holds a message.
func (p *Process) IsDone() bool {
	return p.isStopping && p.phase == waiting && len(p.work.jobs) == 0
}

// isDue reports whether a time has come. Otherwise it asks for a decision at that time.
func (p *Process) isDue(at time.Duration) bool {
	if at <= p.now {
		return true
	}
	p.wakeAt = min(p.wakeAt, at)
	return false
}

// schedule returns the time after a delay, and asks for a decision then.
func (p *Process) schedule(delay time.Duration) time.Duration {
	p.wakeAt = min(p.wakeAt, p.now+delay)
	return p.now + delay
}

func (p *Process) emit(action Action) { p.actions = append(p.actions, action) }
