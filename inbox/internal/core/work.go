package core

import (
	"slices"
	"time"
)

const (
	// maxRejections is how many times in a row Postgres must reject an event's values before the event becomes a dead letter.
	maxRejections = 5
	// A failed event is tried again after firstDelay. The delay doubles up to maxDelay.
	firstDelay = 100 * time.Millisecond
	maxDelay   = time.Minute
	// yieldPause is longer than leasePollInterval, so the process that a message is for gets the lease.
	yieldPause = 300 * time.Millisecond
	// offerInterval is how often a process asks about a message that nobody wants.
	offerInterval = time.Second
	// While dead letters and new events both wait, the dead letters get the first retryShare of each second.
	retryShare = 750 * time.Millisecond
)

// Failure says how an attempt has failed.
type Failure string

// These are the kinds of failure.
const (
	// None means that the transaction is committed.
	None Failure = "ok"
	// Transient is any failure that waiting may end.
	Transient Failure = "transient"
	// Rejected means that Postgres or its driver has refused a value.
	Rejected Failure = "rejected"
	// Malformed means that the event can never be handled.
	Malformed Failure = "malformed"
	// Unlinked means that the database or the durable consumer has changed since the last check. The event has had no attempt.
	Unlinked Failure = "unlinked"
)

// Verdict is the database's answer about a message of another subject.
type Verdict string

// These are the verdicts. All but Unknown are results of the SQL function inbox_offer.
const (
	Wanted    Verdict = "wanted"
	Undecided Verdict = "undecided"
	Dropped   Verdict = "dropped"
	// Unknown means that the transaction has failed.
	Unknown Verdict = "unknown"
)

type workKind int

const (
	noWork workKind = iota
	handling
	saving
	offering
	retrying
)

// work is the state of the process's transactions. One runs at a time.
type work struct {
	kind workKind
	// messages are those of the running transaction.
	messages []Message
	// isOverdue is true if the running transaction has outlasted its timeout.
	isOverdue  bool
	hasRetries bool
	// batchSize is the most events in the next transaction.
	batchSize int
	failures  failureStreak
	// lastAcked is the sequence of the message that was acknowledged last, and lastAckedCount is how often in a row.
	lastAcked      uint64
	lastAckedCount int
}

// failureStreak counts the consecutive failures of one message that were of the same kind: rejections, or other errors.
// JetStream's count of deliveries can't be used for that, since an outage raises it, too.
type failureStreak struct {
	sequence    uint64
	isRejection bool
	count       int
}

func (f *failureStreak) add(sequence uint64, isRejection bool) {
	if sequence != f.sequence || isRejection != f.isRejection {
		*f = failureStreak{sequence: sequence, isRejection: isRejection}
	}
	f.count++
}

func (f *failureStreak) isHopeless() bool { return f.isRejection && f.count >= maxRejections }

func (f *failureStreak) delay() time.Duration { return min(firstDelay<<min(f.count-1, 16), maxDelay) }

func (p *Process) decideWork() {
	if p.work.kind != noWork || p.isStopping {
		return
	}
	hasEvents := p.phase == pulling && p.turn.held.isProven() && len(p.turn.held.sorted) > 0
	isTimeForEvents := hasEvents && p.isOwn(p.turn.held.sorted[0]) && p.now%time.Second >= retryShare
	if p.work.hasRetries && p.checks.isReady && p.phase != draining && !isTimeForEvents {
		p.beginWork(retrying, nil, Retry{})
		return
	}
	if !hasEvents {
		return
	}
	held := p.turn.held.sorted
	// To keep the order, a batch ends before the first message that is for another process.
	own := 0
	for own < min(len(held), p.work.batchSize) && p.isOwn(held[own]) {
		own++
	}
	if own > 0 {
		batch := slices.Clone(held[:own])
		p.beginWork(handling, batch, Handle{Messages: batch})
	} else if p.isDue(p.turn.offerAt) {
		others := slices.DeleteFunc(slices.Clone(held), p.isOwn)
		p.beginWork(offering, others, Offer{Messages: others})
	}
}

func (p *Process) beginWork(kind workKind, messages []Message, action Action) {
	p.work.kind = kind
	p.work.messages = messages
	p.emit(action)
}

// endWork returns the messages of the transaction that has ended.
func (p *Process) endWork() []Message {
	messages := p.work.messages
	p.work.kind = noWork
	p.work.messages = nil
	p.work.isOverdue = false
	return messages
}

// Overdue reports that a handler still runs after its timeout. Postgres has freed its locks, so another process can take over.
func (p *Process) Overdue() {
	p.work.isOverdue = true
	p.yieldTurn(0)
}

// Handled reports how an attempt has ended, and how long its transaction took.
func (p *Process) Handled(failure Failure, duration time.Duration) {
	batch := p.endWork()
	if failure == None {
		p.adaptBatchSize(len(batch), duration)
		p.acknowledge(batch)
		return
	}
	if failure == Unlinked {
		p.endTurn(gapPause)
		return
	}
	// Single events isolate the cause.
	p.work.batchSize = 1
	if len(batch) > 1 {
		p.emit(Split{})
		return
	}
	p.work.failures.add(batch[0].Sequence, failure == Rejected)
	if failure == Malformed || p.work.failures.isHopeless() {
		p.beginWork(saving, batch, Save{Message: batch[0]})
	} else {
		p.postpone()
	}
}

// adaptBatchSize keeps transactions well below their timeout.
func (p *Process) adaptBatchSize(events int, duration time.Duration) {
	if duration < p.config.Timeout/8 {
		p.work.batchSize = max(p.work.batchSize, min(2*events, p.config.Batch))
	} else if duration > p.config.Timeout/2 {
		p.work.batchSize = max(events/2, 1)
	}
}

// Saved reports whether the dead letter is committed.
func (p *Process) Saved(isCommitted bool) {
	messages := p.endWork()
	if isCommitted {
		p.acknowledge(messages)
	} else {
		p.postpone()
	}
}

func (p *Process) postpone() {
	delay := p.work.failures.delay()
	p.emit(Postpone{Delay: delay})
	p.endTurn(delay)
}

// Offered reports how many of the first messages are dropped. If there are none, the verdict is that on the first message.
func (p *Process) Offered(dropped int, verdict Verdict) {
	messages := p.endWork()
	if dropped > 0 {
		p.acknowledge(messages[:dropped])
	} else if verdict == Wanted {
		p.emit(Explain{Cause: OthersSubject})
		p.yieldTurn(yieldPause)
	} else if verdict == Undecided && p.phase == pulling {
		p.emit(Explain{Cause: UnwantedSubject, Subject: messages[0].Subject})
		p.turn.offerAt = p.now + offerInterval
	} else {
		p.endTurn(outagePause)
	}
}

// Retried reports whether more dead letters may await a retry.
func (p *Process) Retried(hasMore bool) {
	p.endWork()
	p.work.hasRetries = hasMore
}

func (p *Process) acknowledge(messages []Message) {
	p.emit(Ack{Messages: messages})
	if p.turn != nil { // an overdue transaction outlives its turn
		p.turn.held.remove(messages)
	}
	last := messages[len(messages)-1].Sequence
	if last != p.work.lastAcked {
		p.work.lastAcked = last
		p.work.lastAckedCount = 0
	}
	p.work.lastAckedCount++
	p.silences = 0
	p.gaps = 0
}
