package chaos

import (
	"testing"
	"time"
)

// The awaited event never arrives in these cases. The field want is how long the wait lasts.
func TestOnlyAnAdvancingBacklogExtendsTheWait(t *testing.T) {
	t.Parallel()
	const storedAtStart = 1000
	for name, c := range map[string]struct {
		backlog, eventsPerSecond int
		stallsAfter, want        time.Duration
	}{
		"nothing arrives":                    {backlog: 60_000, want: recovery},
		"the backlog arrives in ten minutes": {backlog: 60_000, eventsPerSecond: 100, stallsAfter: time.Hour, want: 10*time.Minute + recovery},
		"the relay is fast, and then stalls": {backlog: 60_000, eventsPerSecond: 5000, stallsAfter: 10 * time.Second, want: 10*time.Second + recovery},
		"events arrive too slowly":           {backlog: 60_000, eventsPerSecond: 20, stallsAfter: time.Hour, want: 2 * recovery},
		"events arrive without a backlog":    {eventsPerSecond: 100, stallsAfter: time.Hour, want: recovery},
		"stored exceeds written":             {backlog: -500, eventsPerSecond: 100, stallsAfter: time.Hour, want: recovery},
	} {
		began := time.Now()
		deadline := newArrivalDeadline(began, storedAtStart+c.backlog, storedAtStart)
		var waited time.Duration
		for began.Add(waited).Before(deadline.at) {
			waited += time.Second
			arrived := c.eventsPerSecond * int(min(waited, c.stallsAfter).Seconds())
			deadline.extend(began.Add(waited), storedAtStart+arrived)
		}
		if waited != c.want {
			t.Errorf("%s: the wait ends after %s, want %s", name, waited, c.want)
		}
	}
}
