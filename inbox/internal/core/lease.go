package core

import "time"

const (
	// leaseDuration is how long other processes wait after a busy one has died.
	leaseDuration = 3 * time.Second
	// leaseRenewal is how often a busy process renews the lease.
	leaseRenewal = time.Second
	// leasePollInterval is how often a process asks for the lease while another has it.
	leasePollInterval = 250 * time.Millisecond
)

// lease is this process's side of the lease in Postgres.
//
// Two processes that pull at once break each other's proof of order, and so hold each other up. The lease makes that rare. A process
// needs it to start pulling, and renews it while it has messages. An idle process keeps pulling, but lets the lease expire. Several idle
// processes can therefore pull at once.
type lease struct {
	// isAsking is true while a call runs. Calls don't overlap, so that Postgres gets them in order.
	isAsking bool
	// mustRelease is true if the lease is to be ended after the turn.
	mustRelease bool
	renewAt     time.Duration
}

func (p *Process) decideLease() {
	if p.lease.isAsking || p.isStopping {
		return
	}
	if p.phase == pulling && p.turn.isBusy() && p.isDue(p.lease.renewAt) {
		p.turn.hasReceived = false
		p.askForLease(leaseDuration)
		return
	}
	if p.phase != waiting {
		return
	}
	if p.lease.mustRelease {
		p.lease.mustRelease = false
		p.askForLease(0)
	} else if p.checks.isReady && p.work.countOverdue() < p.config.Concurrency && p.isDue(p.resumeAt) {
		p.phase = leasing
		p.askForLease(leaseDuration)
	}
}

func (p *Process) askForLease(duration time.Duration) {
	p.lease.isAsking = true
	p.lease.renewAt = p.now + leaseRenewal
	p.emit(Lease{Duration: duration})
}

// Leased reports whether this process has the lease.
func (p *Process) Leased(hasLease bool) {
	p.lease.isAsking = false
	if p.phase == leasing && hasLease {
		p.phase = starting
		p.checks.nextAt = p.now
	} else if p.phase != waiting && !hasLease {
		p.endTurn(leasePollInterval)
	}
}

// LeaseFailed reports that Postgres hasn't answered. A turn that pulls already goes on, since the pool may only be busy.
func (p *Process) LeaseFailed() {
	p.lease.isAsking = false
	if p.phase == leasing {
		p.endTurn(outagePause)
	}
}
