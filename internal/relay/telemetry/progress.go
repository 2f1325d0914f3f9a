package telemetry

import (
	"time"

	"outbox-relay/internal/base/progress"
)

// progressEvery is how often progress is logged if there is no terminal to show a progress bar.
const progressEvery = 5 * time.Second

// Progress tracks a long task that somebody may be waiting for: a backfill, or finishing the events in flight at shutdown.
type Progress struct {
	// Total and Done have the same unit, usually events or rows.
	Total, Done int
	// Began is when the task began, and lastLogged when its progress was last logged.
	Began, lastLogged time.Time
	// bar is nil if there is no terminal. Progress is then logged.
	bar *progress.Bar
}

// NewProgress starts to show the progress of a task with the given total. terminal is nil if there is none.
func NewProgress(terminal *progress.Terminal, title string, total int) *Progress {
	now := time.Now()
	p := &Progress{Total: total, Began: now, lastLogged: now}
	if terminal != nil && total > 0 {
		p.bar = terminal.Bar(title, total)
	}
	return p
}

// Set records how much is done. It returns true if the caller has to write a line to the log now.
func (p *Progress) Set(done int) (mustLog bool) {
	p.Done = done
	if p.bar != nil {
		p.bar.Set(done)
		return false
	}
	mustLog = time.Since(p.lastLogged) >= progressEvery
	if mustLog {
		p.lastLogged = time.Now()
	}
	return mustLog
}

// Rate returns how much is done per second on average, and how long the rest takes at that rate.
func (p *Progress) Rate() (perSecond int, left time.Duration) {
	rate := float64(p.Done) / time.Since(p.Began).Seconds()
	return int(rate), time.Duration(float64(max(0, p.Total-p.Done)) / max(rate, 1) * float64(time.Second)).Round(time.Second)
}

// End removes the bar.
func (p *Progress) End() {
	if p.bar != nil {
		p.bar.End()
	}
}
