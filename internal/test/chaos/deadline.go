package chaos

import "time"

// extraWaitPerEvent prolongs the wait for an event whenever an earlier one arrives. On a busy machine a backlog takes minutes,
// especially on a shared stream, where each event waits for the previous one's ack.
const extraWaitPerEvent = 25 * time.Millisecond

// arrivalDeadline is when the wait for one event ends. It passes if earlier events stop arriving, or keep taking more than
// extraWaitPerEvent each.
type arrivalDeadline struct {
	at time.Time
	// backlog is how many events were written but not stored when the wait began. Only that many arrivals extend the wait.
	// Otherwise the wait for a lost event would last as long as the writers run.
	backlog int
	// storedAtStart and stored count the events in the stream, when the wait began and at the last call of extend.
	storedAtStart, stored int
}

func newArrivalDeadline(now time.Time, written, stored int) *arrivalDeadline {
	return &arrivalDeadline{at: now.Add(recovery), backlog: max(written-stored, 0), storedAtStart: stored, stored: stored}
}

// extend adds time for the events that have arrived since its last call. The time left never exceeds the constant recovery.
func (d *arrivalDeadline) extend(now time.Time, stored int) {
	before := d.countArrivals()
	d.stored = stored
	extra := time.Duration(d.countArrivals()-before) * extraWaitPerEvent
	d.at = now.Add(min(d.at.Sub(now)+extra, recovery))
}

// countArrivals returns how many events have arrived during the wait, up to the size of the backlog.
func (d *arrivalDeadline) countArrivals() int {
	return min(d.stored-d.storedAtStart, d.backlog)
}
