package wait

import "time"

// recoveryRatio is how many seconds without waiting give an Allowance one second back.
const recoveryRatio = 10

// Allowance limits the total of several waits. The zero value has spent nothing. Not safe for concurrent use.
type Allowance struct {
	// spent is the total as of lastEnd, the end of the latest wait.
	spent   time.Duration
	lastEnd time.Time
}

// Left returns how much of the limit a wait that begins now may use. It is never negative.
func (a *Allowance) Left(limit time.Duration, now time.Time) time.Duration {
	return max(0, limit-a.spentAt(now))
}

// Spend counts a wait. The time that it shares with earlier waits counts once. Time beyond the limit isn't counted, so it
// doesn't delay the recovery.
func (a *Allowance) Spend(limit time.Duration, began, ended time.Time) {
	if began.Before(a.lastEnd) {
		began = a.lastEnd
	}
	a.spent = min(a.spentAt(began)+ended.Sub(began), limit)
	a.lastEnd = ended
}

func (a *Allowance) spentAt(now time.Time) time.Duration {
	return max(0, a.spent-now.Sub(a.lastEnd)/recoveryRatio)
}
