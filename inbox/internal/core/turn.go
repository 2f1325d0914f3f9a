package core

import (
	"slices"
	"time"
)

const (
	// pullExpiry is how long a pull waits at the server. NATS answers when it expires, so silence means a fault.
	pullExpiry = 2 * time.Second
	// firstPatience is how long NATS may be silent. Each silence in a row doubles it, and halves the size of a pull, for slow networks.
	firstPatience = 4 * time.Second
	maxSilences   = 5
	// extendInterval is how often a turn keeps its messages from being delivered again.
	extendInterval = time.Second
	// inspectInterval is how often a turn asks whether its missing messages can still come.
	inspectInterval = 500 * time.Millisecond
	// explainDelay is how long messages may be missing before the log says so.
	explainDelay = 3 * time.Second
	// gapPause gives the other process that was pulling the time to give its messages back.
	gapPause = 100 * time.Millisecond
	// maxQuietGaps is how many turns in a row may end at a gap before the log says so.
	maxQuietGaps = 5
)

// turn is the state of one subscription and its proof of order.
type turn struct {
	held heldMessages
	// requested is the number of messages that the current pull may still bring. There is one pull at a time.
	requested int
	// silentAt is the time at which the pull counts as unanswered.
	silentAt  time.Duration
	extendAt  time.Duration
	inspectAt time.Duration
	explainAt time.Duration
	// redeliveredBy is the time by which NATS should have delivered the missing messages again.
	redeliveredBy time.Duration
	// offerAt is the earliest time to ask again about a message of another subject.
	offerAt      time.Duration
	isInspecting bool
	// recordedUpTo is the sequence up to which committed transactions have recorded all held messages: see Handle.Seen.
	recordedUpTo uint64
	// hasReceived is true if a message has arrived since the lease was last renewed.
	hasReceived bool
	isDrained   bool
}

func (t *turn) isBusy() bool { return t.hasReceived || len(t.held.sorted) > 0 }

func (p *Process) beginTurn() {
	p.phase = pulling
	p.failures.forgetUpTo(p.checks.view.State.Floor)
	p.turn = &turn{
		held:          newHeldMessages(p.checks.view.State),
		inspectAt:     p.now + inspectInterval,
		explainAt:     p.now + explainDelay,
		redeliveredBy: p.now + p.config.Timeout + explainDelay,
	}
}

// endTurn ends the turn in whatever phase it is. The next one begins after the pause, at the earliest.
func (p *Process) endTurn(pause time.Duration) {
	p.resumeAt = max(p.resumeAt, p.now+pause)
	switch p.phase {
	case leasing, starting:
		p.phase = waiting
	case pulling:
		p.phase = draining
		p.emit(EndPull{})
	case waiting, draining:
	}
}

// yieldTurn ends the turn and the lease, so that another process can take over at once.
func (p *Process) yieldTurn(pause time.Duration) {
	if p.phase != waiting {
		p.lease.mustRelease = true
	}
	p.endTurn(pause)
}

func (p *Process) decidePull() {
	if p.phase != pulling {
		return
	}
	t := p.turn
	if t.held.hasGap && (len(t.held.sorted) != 1 || len(p.work.jobs) > 0) {
		p.endAtGap()
		return
	}
	if t.requested == 0 {
		p.pull()
	}
	if p.isDue(t.silentAt) {
		p.emit(Explain{Cause: Silence})
		p.silences = min(p.silences+1, maxSilences)
		p.yieldTurn(outagePause)
		return
	}
	if !t.held.isProven() && !t.isInspecting && p.isDue(t.inspectAt) {
		t.isInspecting = true
		p.emit(Inspect{})
	}
}

func (p *Process) pull() {
	view := p.checks.view
	expiry := pullExpiry
	if view.MaxExpiry != 0 {
		expiry = min(expiry, view.MaxExpiry)
	}
	p.turn.requested = max(view.MaxPull>>p.silences, 1)
	p.turn.silentAt = p.now + p.patience()
	p.emit(Pull{Count: p.turn.requested, Expiry: expiry})
}

func (p *Process) patience() time.Duration { return firstPatience << p.silences }

func (p *Process) endAtGap() {
	p.gaps++
	if p.gaps > maxQuietGaps {
		p.emit(Explain{Cause: OtherReader})
	}
	p.endTurn(gapPause)
}

// decideGiveBack naks the held messages once the turn is over. Until then, it keeps NATS from delivering them again.
func (p *Process) decideGiveBack() {
	t := p.turn
	if t == nil {
		return
	}
	if t.isDrained && !t.isInspecting && p.work.countOverdue() == len(p.work.jobs) {
		if len(t.held.sorted) > 0 {
			p.emit(GiveBack{Messages: t.held.sorted})
		}
		p.turn = nil
		p.phase = waiting
	} else if len(t.held.sorted) > 0 && p.isDue(t.extendAt) {
		t.extendAt = p.schedule(extendInterval)
		p.emit(Extend{Messages: slices.Clone(t.held.sorted)})
	}
}

// Received reports a message of the current subscription.
func (p *Process) Received(m Message) {
	t := p.turn
	if len(t.held.sorted) == 0 {
		t.extendAt = p.now + extendInterval
	}
	t.held.add(m)
	t.hasReceived = true
	t.requested = max(t.requested-1, 0)
	t.silentAt = p.now + p.patience()
	if len(t.held.sorted) == 1 {
		t.inspectAt = p.now // if the proof is incomplete, one message can be proven by itself
	}
	if m.Sequence == p.work.lastAcked && p.work.lastAckedCount > 1 {
		p.emit(Explain{Cause: LostAcks})
	}
}

// PullExpired reports that NATS has ended the current pull, since its time is up.
func (p *Process) PullExpired() {
	t := p.turn
	t.requested = 0
	if t.held.isProven() {
		p.silences = 0
	} else if p.phase == pulling && !t.held.hasGap && p.now >= t.redeliveredBy {
		p.emit(AckRemoved{First: t.held.start.Floor + 1, Last: t.held.start.Newest})
		p.endTurn(outagePause)
	}
}

// PullRefused reports that NATS has ended the current pull for another reason.
func (p *Process) PullRefused() { p.yieldTurn(leasePollInterval) }

// Drained reports that the subscription brings no more messages.
func (p *Process) Drained() { p.turn.isDrained = true }

// Reconnected reports that the connection to NATS was lost. That breaks the proof, since a restarted server can reuse the numbers of
// deliveries. Report it before any message that has come over the new connection.
func (p *Process) Reconnected() {
	p.checks.hasReconnected = true
	if p.phase == pulling {
		p.silences = min(p.silences+1, maxSilences) // NATS disconnects a client that reads too slowly
		p.endTurn(0)
	}
}

// Inspected reports the durable consumer's state, or nil if NATS hasn't answered.
func (p *Process) Inspected(state *State) {
	t := p.turn
	t.isInspecting = false
	t.inspectAt = p.now + inspectInterval
	if state != nil {
		t.held.proveOnlyMessage(*state)
	}
	if p.phase != pulling || t.held.isProven() {
		return
	}
	if t.held.hasGap {
		p.endAtGap()
	} else if state != nil && !t.held.mayStillArrive(*state) {
		p.endTurn(0)
	} else if state != nil && p.now >= t.explainAt {
		p.emit(Explain{Cause: OtherHolder})
	}
}
