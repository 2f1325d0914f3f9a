package chaos

import "time"

// extraWaitPerEvent is the time that each arrival of another event adds to the wait. On a busy machine a backlog takes minutes,
// especially on a shared stream, where each event waits for the previous one's ack.
const extraWaitPerEvent = 25 * time.Millisecond

// arrivalDeadline is when the wait for one event ends. Each event of the backlog postpones it. So it expires only if the backlog
// is used up, stalls, or keeps taking more than extraWaitPerEvent for each event.
type arrivalDeadline struct {
	at time.Time
	// backlog is how many events were written but not stored when the wait began. Only that many arrivals extend the wait.
	// Otherwise the wait for a lost event would last as long as the writers run.
	backlog int
	// storedAtStart is how many events the stream had when the wait began.
	storedAtStart int
	// drained is how many events have arrived since then, up to backlog.
	drained int
}

func newArrivalDeadline(now time.Time, written, stored int) *arrivalDeadline {
	return &arrivalDeadline{at: now.Add(recovery), backlog: max(written-stored, 0), storedAtStart: stored}
}

// extend adds extraWaitPerEvent for each newly drained event, but never moves the deadline past now+recovery.
func (d *arrivalDeadline) extend(now time.Time, stored int) {
	drained := min(stored-d.storedAtStart, d.backlog)
	extra := time.Duration(drained-d.drained) * extraWaitPerEvent
	d.drained = drained
	d.at = now.Add(min(d.at.Sub(now)+extra, recovery))
}
