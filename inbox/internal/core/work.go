package core

import (
	"slices"
	"time"
)

const (
	// yieldPause is longer than leasePollInterval, so the process that a message is for gets the lease.
	yieldPause = 300 * time.Millisecond
	// offerInterval is how often a process asks about a message that nobody wants.
	offerInterval = time.Second
	// Without concurrency, dead letters and new events take turns. The dead letters get the first retryShare of each second.
	retryShare = 750 * time.Millisecond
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

// RetryJob is the id of the transaction that retries a dead letter. The id of any other is the sequence of its first message.
const RetryJob = 0

// job is a running transaction.
type job struct {
	id       uint64
	messages []Message
	// isOldest is true if no older message was held when the job began.
	isOldest bool
	// isOverdue is true if the transaction has outlasted its timeout.
	isOverdue bool
	// turn is the one in which the job began, and newestHeld is the sequence of the newest message that was held then.
	turn       *turn
	newestHeld uint64
	// seen is the value for Handle.Seen.
	seen []uint64
}

// work is the state of the process's transactions.
type work struct {
	jobs       []*job
	hasRetries bool
	// batchSize is the most events in the next transaction.
	batchSize int
	// lastAcked is the sequence of the message that was acknowledged last, and lastAckedCount is how often in a row.
	lastAcked      uint64
	lastAckedCount int
}

func (w *work) findJob(id uint64) int {
	return slices.IndexFunc(w.jobs, func(j *job) bool { return j.id == id })
}

// endJob returns the job that has ended.
func (w *work) endJob(id uint64) *job {
	i := w.findJob(id)
	ended := w.jobs[i]
	w.jobs = slices.Delete(w.jobs, i, i+1)
	return ended
}

func (w *work) isRunning(m Message) bool {
	return slices.ContainsFunc(w.jobs, func(j *job) bool { return hasSequence(j.messages, m.Sequence) })
}

func (w *work) countOverdue() (count int) {
	for _, j := range w.jobs {
		if j.isOverdue {
			count++
		}
	}
	return count
}

func (p *Process) decideWork() {
	for len(p.work.jobs) < p.config.Concurrency && !p.isStopping && p.beginNextJob() {
	}
}

// beginNextJob reports whether it has found something to do.
func (p *Process) beginNextJob() bool {
	var held []Message
	if p.phase == pulling && p.turn.held.isProven() {
		held = p.turn.held.sorted
	}
	hasEvents := len(held) > 0 && p.isOwn(held[0])
	isTimeForEvents := hasEvents && p.config.Concurrency == 1 && p.now%time.Second >= retryShare
	if p.work.hasRetries && p.checks.isReady && p.phase != draining && !isTimeForEvents && p.work.findJob(RetryJob) < 0 {
		p.work.jobs = append(p.work.jobs, &job{id: RetryJob})
		p.emit(Retry{})
		return true
	}
	if hasEvents {
		return p.beginBatch(held)
	}
	if len(held) == 0 || p.work.isRunning(held[0]) || !p.isDue(p.turn.offerAt) {
		return false
	}
	others := slices.DeleteFunc(slices.Clone(held), p.isOwn)
	p.beginJob(others)
	p.emit(Offer{Messages: others})
	return true
}

func (p *Process) beginBatch(held []Message) bool {
	batch := p.chooseBatch(held)
	if len(batch) > 0 {
		p.emit(Handle{Messages: batch, Seen: p.beginJob(batch).seen})
	} else if len(p.work.jobs) == p.work.countOverdue() && len(held) >= p.checks.view.Window {
		p.emit(Explain{Cause: FullWindow})
	}
	return len(batch) > 0
}

// beginJob takes messages of the current turn, whose order must be proven.
func (p *Process) beginJob(messages []Message) *job {
	held := p.turn.held.sorted
	j := &job{id: messages[0].Sequence, messages: messages, turn: p.turn, newestHeld: held[len(held)-1].Sequence}
	j.isOldest = held[0].Sequence == j.id
	p.work.jobs = append(p.work.jobs, j)
	if p.config.Concurrency == 1 {
		return j
	}
	first, _ := slices.BinarySearchFunc(held, p.turn.recordedUpTo+1, compareSequence)
	for _, m := range held[first:] {
		if !hasSequence(messages, m.Sequence) {
			j.seen = append(j.seen, m.Sequence)
		}
	}
	return j
}

// Overdue reports that a handler still runs after its timeout. Postgres has freed its locks, so another process can take over.
func (p *Process) Overdue(id uint64) {
	p.work.jobs[p.work.findJob(id)].isOverdue = true
	p.yieldTurn(0)
}

// Handled reports how an attempt has ended, and how long its transaction took.
func (p *Process) Handled(id uint64, kind Failure, duration time.Duration) {
	attempt := p.work.endJob(id)
	batch := attempt.messages
	if kind == None {
		p.adaptBatchSize(len(batch), duration)
		p.finishJob(attempt)
		return
	}
	if kind == Unlinked {
		p.endTurn(gapPause)
		return
	}
	p.work.batchSize = 1
	if len(batch) > 1 {
		p.splitBatch(batch)
	} else if reason := p.judgeFailure(attempt, kind); reason != "" {
		attempt.isOverdue = false
		p.work.jobs = append(p.work.jobs, attempt)
		p.emit(Save{Message: batch[0], Reason: reason, Seen: attempt.seen})
	} else {
		p.postpone(batch[0])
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

// Saved reports whether a dead letter is committed.
func (p *Process) Saved(id uint64, isCommitted bool) {
	save := p.work.endJob(id)
	if isCommitted {
		p.finishJob(save)
	} else {
		p.postpone(save.messages[0])
	}
}

// Offered reports how many of the first messages are dropped. If there are none, the verdict is that on the first message.
func (p *Process) Offered(id uint64, dropped int, verdict Verdict) {
	messages := p.work.endJob(id).messages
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
	p.work.endJob(RetryJob)
	p.work.hasRetries = hasMore
}

// finishJob is for a job whose transaction is committed.
func (p *Process) finishJob(j *job) {
	j.turn.recordedUpTo = max(j.turn.recordedUpTo, j.newestHeld)
	p.acknowledge(j.messages)
}

func (p *Process) acknowledge(messages []Message) {
	p.emit(Ack{Messages: messages})
	if p.turn != nil { // an overdue transaction outlives its turn
		p.turn.held.remove(messages)
	}
	p.failures.forget(messages)
	last := messages[len(messages)-1].Sequence
	if last != p.work.lastAcked {
		p.work.lastAcked = last
		p.work.lastAckedCount = 0
	}
	p.work.lastAckedCount++
	p.silences = 0
	p.gaps = 0
}
