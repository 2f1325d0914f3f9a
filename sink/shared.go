package sink

import (
	"slices"

	"outbox-relay/internal/base/route"
)

// sharedSubject returns the first of a stream's subjects that overlaps none of the relay's patterns. Such a subject can
// only be there for other publishers. The result is empty if there is none, if the stream is declared exclusive, or if
// the relay may use all subjects of the stream.
func (c StreamConfig) sharedSubject(subjects []string) string {
	patterns := c.patterns()
	if c.Exclusive || len(patterns) == 0 {
		return ""
	}
	for _, subject := range subjects {
		if !slices.ContainsFunc(patterns, func(pattern string) bool { return route.Overlaps(pattern, subject) }) {
			return subject
		}
	}
	return ""
}

// SharedSubject returns a subject of the stream that only other publishers use, or an empty string. If there is one, their
// messages could disturb the order of our events, so the Chain sends one event at a time.
//
// The result is cached, and is refreshed periodically and after each interruption. Safe for concurrent use.
func (ch *Chain) SharedSubject() string {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	return ch.sharedSubject
}
