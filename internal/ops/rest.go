package ops

import "time"

const (
	// restFactor lets a costly background job take a twentieth of the time.
	restFactor = 20
	// maxLoadRest bounds the rest of a job that keeps Postgres busy each time.
	maxLoadRest = 10 * time.Minute
)

// restAfter returns the rest after a job that began at that time. It is at most surveyInterval: a job is also slow if it
// waits for a server that is in trouble, and then its next run matters most.
func restAfter(began time.Time, least time.Duration) time.Duration {
	return max(least, min(restFactor*time.Since(began), surveyInterval))
}

// loadPacer gives a longer rest to a job whose queries are slow each time, such as those of a thousand tables.
type loadPacer struct {
	// lastQueryTime is how long the queries of the previous run took.
	lastQueryTime time.Duration
}

// chooseRest returns the rest after a run. The quicker of the last two runs counts, so a single stall prolongs nothing.
func (p *loadPacer) chooseRest(began time.Time, queryTime time.Duration) time.Duration {
	load := min(queryTime, p.lastQueryTime)
	p.lastQueryTime = queryTime
	return max(restAfter(began, minSurveyPause), min(restFactor*load, maxLoadRest))
}
