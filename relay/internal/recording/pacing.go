package recording

import "time"

const (
	// restPause is the pause between two checkpoint writes while events keep coming and nobody waits. Each write costs Postgres
	// as much as decoding several events. Rows are still marked within a second.
	restPause = 900 * time.Millisecond
	// spareRounds is how many writes may skip restPause after a quiet time, so that occasional events are marked at once.
	spareRounds = 4
	// gatherPause is the short pause that replaces restPause in a spare round, or when manyEvents are waiting.
	gatherPause = 50 * time.Millisecond
	// manyEvents is the number of unrecorded events at which a write doesn't wait for restPause. That limits the work of
	// recovery after a crash.
	manyEvents = 256
	// awaitedPause is the pause between two rounds while somebody waits.
	awaitedPause = 5 * time.Millisecond
	// checkEvery is the pause between two rounds while there is nothing to record.
	checkEvery = time.Second
)

// work is the recorder's reason for a round.
type work int

const (
	noWork work = iota
	// fewOutcomes means that some outcomes are ready, and can wait for restPause.
	fewOutcomes
	// dueWork means that many outcomes are ready, or that the last round needs a quick follow-up.
	dueWork
	// awaitedWork means that a command or the pipeline is waiting for the round.
	awaitedWork
)

// pacing decides when the next round begins. It is pure.
type pacing struct {
	// marksSoon replaces restPause by gatherPause, with OUTBOX_FOLLOW=rows. In that mode, a sent row should not stay pending
	// for long: an update by the application during that time can make it a new event.
	marksSoon bool
	// last is when the last round ended.
	last time.Time
	// paidUntil works like a token bucket. Each round for few outcomes adds restPause to it, and it may run ahead of the clock
	// by at most spareRounds such pauses.
	paidUntil time.Time
}

// nextRound returns when a round for this work may begin.
func (p *pacing) nextRound(w work) time.Time {
	switch w {
	case awaitedWork:
		return p.last.Add(awaitedPause)
	case dueWork:
		return p.last.Add(gatherPause)
	case fewOutcomes:
		if p.marksSoon {
			return p.last.Add(gatherPause)
		}
		return latest(p.last.Add(gatherPause), p.nextSpare())
	}
	return p.last.Add(checkEvery)
}

// nextSpare returns the earliest time at which paidUntil allows another round for few outcomes.
func (p *pacing) nextSpare() time.Time { return p.paidUntil.Add(-(spareRounds - 1) * restPause) }

// begin notes the start of a round.
func (p *pacing) begin(w work, now time.Time) {
	if w == fewOutcomes && !now.Before(p.nextSpare()) {
		p.paidUntil = latest(p.paidUntil, now).Add(restPause)
	}
}

func latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
