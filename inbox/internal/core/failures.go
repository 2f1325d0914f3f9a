package core

import (
	"maps"
	"time"
)

const (
	// maxRejections is how many times in a row Postgres must reject an event's values before the event becomes a dead letter.
	maxRejections = 5
	// A failed event is tried again after firstDelay. The delay doubles up to maxDelay, or to an eighth of the time limit.
	firstDelay = 100 * time.Millisecond
	maxDelay   = time.Minute
	// maxFailingTime is how long a process with concurrency may have nothing but failures, before it lets another one try.
	maxFailingTime = 3 * time.Second
	// fewKeys is the most keys that can all fail without suggesting an outage.
	fewKeys = 3
)

// Failure says how an attempt has failed.
type Failure string

// These are the kinds of failure.
const (
	// None means that the transaction is committed.
	None Failure = "ok"
	// Transient is any failure that waiting may end, after the handler was called.
	Transient Failure = "transient"
	// Unreached is like Transient, before the handler was called.
	Unreached Failure = "unreached"
	// Rejected means that Postgres or its driver has refused a value.
	Rejected Failure = "rejected"
	// Malformed means that the event can never be handled, or that an operator has set it aside.
	Malformed Failure = "malformed"
	// Unlinked means that the database or the durable consumer has changed since the last check. The event has had no attempt.
	Unlinked Failure = "unlinked"
)

// failures remembers the messages whose attempts have failed. It outlives a turn.
type failures struct {
	bySequence map[uint64]*failure
	// yieldAt is when the process lets another one try, or 0 if nothing has failed since the last ack or yield.
	yieldAt time.Duration
}

// failure is the state of one such message.
type failure struct {
	// batchLimit is the size of the largest batch that may have the message. Halving it isolates the cause of a failed batch.
	batchLimit int
	retryAt    time.Duration
	// count is how often in a row the message has failed in a batch of one, either with rejections or with other errors.
	// JetStream's count of deliveries can't be used for that, since an outage raises it, too.
	count       int
	isRejection bool
}

func (f *failures) find(m Message) *failure {
	if f.bySequence[m.Sequence] == nil {
		f.bySequence[m.Sequence] = &failure{}
	}
	return f.bySequence[m.Sequence]
}

func (f *failures) forget(messages []Message) {
	for _, m := range messages {
		delete(f.bySequence, m.Sequence)
	}
	f.yieldAt = 0
}

// forgetUpTo forgets the messages that other processes have handled.
func (f *failures) forgetUpTo(floor uint64) {
	maps.DeleteFunc(f.bySequence, func(sequence uint64, _ *failure) bool { return sequence <= floor })
}

// splitBatch has the messages of a failed batch tried again at once.
func (p *Process) splitBatch(batch []Message) {
	for _, m := range batch {
		p.failures.find(m).batchLimit = len(batch) / 2
	}
	p.emit(Split{Job: batch[0].Sequence})
}

// judgeFailure counts the failed attempt at a single message. It returns why to save the message, or an empty string.
func (p *Process) judgeFailure(attempt *job, kind Failure) SaveReason {
	f := p.failures.find(attempt.messages[0])
	if f.isRejection != (kind == Rejected) {
		f.isRejection = kind == Rejected
		f.count = 0
	}
	f.count++
	f.batchLimit = 1
	switch {
	case kind == Malformed:
		return SaveMalformed
	// An older event may still insert a row that this one refers to, so only the oldest is given up.
	case f.isRejection && f.count >= maxRejections && attempt.isOldest:
		return SaveRejected
	case p.config.TimeLimit == 0 || kind == Unreached:
		return ""
	case p.isWindowFullOfFewKeys():
		return SaveBlocking
	}
	return SaveFailing
}

// isWindowFullOfFewKeys reports whether a few keys keep all others out. That no handler succeeds is then no sign of an outage.
func (p *Process) isWindowFullOfFewKeys() bool {
	if p.config.Concurrency == 1 || p.turn == nil {
		return false
	}
	held := p.turn.held.sorted
	return len(held) >= p.checks.view.Window && countKeys(held) <= fewKeys
}

// postpone has a message tried again after a delay.
func (p *Process) postpone(m Message) {
	f := p.failures.find(m)
	delay := min(firstDelay<<min(max(f.count-1, 0), 16), maxDelay)
	if p.config.TimeLimit > 0 {
		delay = min(delay, max(p.config.TimeLimit/8, firstDelay))
	}
	p.emit(Postpone{Job: m.Sequence, Delay: delay})
	if p.config.Concurrency == 1 { // no other message can run meanwhile
		p.endTurn(delay)
		return
	}
	f.retryAt = p.now + delay
	if p.failures.yieldAt == 0 {
		p.failures.yieldAt = p.now + maxFailingTime
	}
	if p.now >= p.failures.yieldAt {
		p.failures.yieldAt = 0
		p.yieldTurn(yieldPause)
	} else if p.phase == pulling {
		// The process keeps the message. The nak only makes NATS deliver it again, which shows the failure to the relay.
		p.emit(GiveBack{Messages: []Message{m}})
	}
}

// endBackoffs has all failed messages tried again now.
func (p *Process) endBackoffs() {
	for _, f := range p.failures.bySequence {
		f.retryAt = p.now
	}
	p.resumeAt = min(p.resumeAt, p.now)
}
