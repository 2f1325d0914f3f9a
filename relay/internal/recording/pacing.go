package recording

import "time"

const (
	// restPause is the pause between two records while events keep coming and nobody waits. A record costs Postgres as much as
	// decoding several events. Rows are still marked within a second.
	restPause = 900 * time.Millisecond
	// spareRounds is how many records may come sooner after a quiet time, so that a few events are marked at once.
	spareRounds = 4
	// gatherPause is the pause before such a record, and before one of manyEvents.
	gatherPause = 50 * time.Millisecond
	// manyEvents are worth a record of their own. So a start after a crash has few more messages to match.
	manyEvents = 256
	// awaitedPause is the pause between two rounds while somebody waits.
	awaitedPause = 5 * time.Millisecond
	// checkEvery is the pause between two rounds while there is nothing to record.
	checkEvery = time.Second
)

// work is the recorder's reason for a round.
type work int

const (
	noWork      work = iota
	fewOutcomes      // they can wait for restPause
	dueWork          // many outcomes, or a look that must follow the last round soon
	awaitedWork      // a command or the pipeline waits for it
)

// pacing decides when the next round begins. It is pure.
type pacing struct {
	// marksSoon says that few outcomes wait only for gatherPause. If the relay follows rows, the application's writes to a row
	// that is sent and still pending decide which events there are.
	marksSoon bool
	last      time.Time // when the last round ended
	// paidUntil advances by restPause with each round for few outcomes. It is at most spareRounds ahead of the present.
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

// nextSpare returns from when a round for few outcomes is within the budget.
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
