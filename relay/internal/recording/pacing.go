package recording

import "time"

const (
	// restPause is the pause between two checkpoint writes under a steady flow of events. It is long, because each write costs
	// Postgres as much as decoding several events. But it is short enough for rows to be marked as published within a second.
	restPause = 900 * time.Millisecond
	// spareRounds is the burst size of the rate limit on checkpoint writes. After a quiet time, this many writes may come in
	// quick succession. So the row of an occasional event is marked as published at once.
	spareRounds = 4
	// gatherPause is the pause between two checkpoint writes when events should be recorded soon, for example because many have
	// piled up. Events that finish during the pause share one write.
	gatherPause = 50 * time.Millisecond
	// manyEvents is how many unrecorded events trigger an early checkpoint write. After a crash, each unrecorded event must be
	// looked up in the stream, so they should not pile up.
	manyEvents = 256
	// awaitedPause is the pause between two checkpoint writes while a command or the pipeline waits for the checkpoint.
	awaitedPause = 5 * time.Millisecond
	// checkEvery is how often the recorder checks the database while there is nothing to record.
	checkEvery = time.Second
)

// work says why the recorder should run next. The more urgent the reason, the shorter the pause before that run.
type work int

const (
	noWork work = iota
	// fewOutcomes means that only a few events are ready to be recorded, so the checkpoint write is not urgent.
	fewOutcomes
	// dueWork means that the recorder should run soon, for example because many events are ready to be recorded.
	dueWork
	// awaitedWork means that a command or the pipeline is waiting for the checkpoint to advance.
	awaitedWork
)

// pacing decides when the recorder begins its next round of confirming LSNs and recording events. It does no I/O, and reads no clock.
type pacing struct {
	// marksSoon is true with OUTBOX_FOLLOW=rows. Sent rows are then marked as published after about 50 ms, instead of up to a second.
	//
	// While a sent row is still pending, it can swallow the application's next event. For example, an upsert that sets the row
	// to pending with the same content changes nothing, so no second message is sent. Marking sooner makes that less likely.
	marksSoon bool
	// last is when the recorder's previous run ended.
	last time.Time
	// paidUntil is the state of the rate limit on checkpoint writes that aren't urgent. Each write adds restPause to this time,
	// like a debt that the passing time pays off. The debt may be that of at most spareRounds writes.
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

// nextSpare returns the earliest time at which the rate limit allows another checkpoint write that isn't urgent.
func (p *pacing) nextSpare() time.Time { return p.paidUntil.Add(-(spareRounds - 1) * restPause) }

// begin updates the rate limit on checkpoint writes before each run of the recorder. Only runs that have just a few events to
// record count toward the limit.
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
