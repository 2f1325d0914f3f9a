package recording

import "time"

const (
	// restPause is the pause between two checkpoint writes while events keep coming and nobody waits for the checkpoint. Each
	// write costs Postgres as much as decoding several events. Rows are still marked as published within a second.
	restPause = 900 * time.Millisecond
	// spareRounds is how many checkpoint writes may skip restPause after a quiet time, so that the rows of occasional events
	// are marked as published at once.
	spareRounds = 4
	// gatherPause is the short pause between two checkpoint writes. It replaces restPause after a quiet time (see spareRounds),
	// or when at least manyEvents events are unrecorded.
	gatherPause = 50 * time.Millisecond
	// manyEvents is the number of unrecorded events at which a write doesn't wait for restPause. That limits the work of
	// recovery after a crash.
	manyEvents = 256
	// awaitedPause is the pause between two checkpoint writes while a command or the pipeline waits for the checkpoint.
	awaitedPause = 5 * time.Millisecond
	// checkEvery is how often the recorder checks the database while there is nothing to record.
	checkEvery = time.Second
)

// work is the reason for the recorder's next round. In a round, it confirms LSNs and records finished events: see runRound.
type work int

const (
	noWork work = iota
	// fewOutcomes means that a few events are ready to be recorded, and can wait for restPause.
	fewOutcomes
	// dueWork means that many events are ready to be recorded, or that the last checkpoint write needs a quick follow-up.
	dueWork
	// awaitedWork means that a command or the pipeline is waiting for the checkpoint to advance.
	awaitedWork
)

// pacing decides when the recorder begins its next round of confirming LSNs and recording events. It does no I/O, and reads no clock.
type pacing struct {
	// marksSoon is true with OUTBOX_FOLLOW=rows, and shortens restPause to gatherPause. In that mode, a sent row should be
	// marked as published soon: while it is pending, an update by the application can make it a new event.
	marksSoon bool
	// last is when the recorder's last call of runRound ended.
	last time.Time
	// paidUntil limits the rate of checkpoint writes for few events, like a token bucket. Each such write moves this time
	// forward by restPause. It may be ahead of the clock by at most spareRounds * restPause.
	paidUntil time.Time
}

// nextRound returns the earliest time at which the recorder may run again for the given reason.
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

// nextSpare returns the earliest time at which the rate limit (p.paidUntil) allows another checkpoint write for few events.
func (p *pacing) nextSpare() time.Time { return p.paidUntil.Add(-(spareRounds - 1) * restPause) }

// begin is called before each run of the recorder. It charges a run for few events to the rate limit (p.paidUntil).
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
