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

// Spend counts a wait. The time that it shares with earlier waits counts once.
func (a *Allowance) Spend(began, ended time.Time) {
	if began.Before(a.lastEnd) {
		began = a.lastEnd
	}
	a.spent = a.spentAt(began) + ended.Sub(began)
	a.lastEnd = ended
}

// ForgiveExcess forgets the time that was spent beyond the limit, so that it doesn't delay the recovery.
func (a *Allowance) ForgiveExcess(limit time.Duration) { a.spent = min(a.spent, limit) }

func (a *Allowance) spentAt(now time.Time) time.Duration {
	return max(0, a.spent-now.Sub(a.lastEnd)/recoveryRatio)
}
