package sink

// This file logs the messages that are published, but that some consumers may miss.

import (
	"outbox-relay/internal/base/quote"
	"outbox-relay/sink/message"
)

// noteEncodedDot logs the first subject in which a value's dot was encoded, since its consumers are likely to filter by the dot.
// b has just built the event's message.
func (c *Client) noteEncodedDot(b *message.Builder) {
	if !b.HasEncodedDot() || c.hasNotedDot.Swap(true) {
		return
	}
	c.log.Info("a dot in a value becomes =2E in the subject", // dev looks for this text: see fault.EncodedDotLogMessage
		"subject", quote.Cut(string(b.Subject())), "remedy", b.AdviseOnDots())
}

// reportUnreadable reports an event that is published although some clients will drop it.
func (c *Client) reportUnreadable(id []byte, header string) {
	c.unreadable.Add(1)
	c.causes.unreadable.Again("published an event with a header that some clients can't read", "id", string(id), "reason", header,
		"remedy", "correct the header in the application; or set OUTBOX_ON_UNREADABLE_HEADER=encode to percent-encode values outside ASCII, "+
			"or OUTBOX_ON_UNREADABLE_HEADER=park to park events with other faults")
	c.causes.unreadable.Lapse("no more events with headers that clients can't read")
}

// Unreadable returns how many events were sent since Connect with a header that some clients can't read.
func (c *Client) Unreadable() uint64 { return c.unreadable.Load() }
