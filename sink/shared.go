package sink

import (
	"slices"

	"outbox-relay/sink/route"
)

// sharedSubject returns the first of a stream's subjects that the relay never publishes on, or an empty string. Such a subject
// must be meant for other publishers. If c.Exclusive is set or the relay's subjects aren't configured, the result is always
// empty.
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

// SharedSubject returns a stream subject that only other publishers use, or an empty string. While such a subject exists, the
// relay sends one event at a time, so that other publishers can't disturb the order.
//
// The result is cached. It is refreshed periodically, and whenever publishing was interrupted. Safe for concurrent use.
func (ch *Chain) SharedSubject() string {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	return ch.sharedSubject
}
