package pgtime

import "time"

// Span is the earliest and the latest of some times. The zero value has none yet.
type Span struct {
	first, last time.Time
	hasUnknown  bool
}

// Add adds a time. The zero time stands for one that isn't known.
func (s *Span) Add(at time.Time) {
	s.hasUnknown = s.hasUnknown || at.IsZero()
	if s.first.IsZero() || at.Before(s.first) {
		s.first = at
	}
	if at.After(s.last) {
		s.last = at
	}
}

// Bounds returns the earliest and the latest time. Both are zero unless all times are known.
func (s Span) Bounds() (first, last time.Time) {
	if s.hasUnknown {
		return time.Time{}, time.Time{}
	}
	return s.first, s.last
}
