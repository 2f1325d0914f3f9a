package sink

import (
	"strings"

	"outbox-relay/internal/base/quote"
)

// noteEncodedDot logs the first subject in which a value's dot was encoded, since its consumers are likely to filter by the dot.
// b has just built the event's message.
func (c *Client) noteEncodedDot(b *builder) {
	if b.dotted == nil || c.hasNotedDot.Swap(true) {
		return
	}
	c.log.Info("a dot in a value becomes =2E in the subject", // dev looks for this text: see fault.EncodedDotLogMessage
		"subject", quote.Cut(string(b.subject)), "remedy", adviseOnDots(b.config.Subject, b.dotted))
}

// adviseOnDots says how to get a subject without encoded dots. dotted points to the token of the template whose value has some.
func adviseOnDots(template []Token, dotted *Token) string {
	const guide = "docs/message.md#keeping-the-dots"
	if dotted != &template[len(template)-1] {
		return "use this subject in consumers' filters, or write " + dotted.Column + " without dots: only the last value of a subject can keep them; see " + guide
	}
	var parts []string
	for _, token := range template[:len(template)-1] {
		if token.Column == "" {
			parts = append(parts, token.Literal)
		} else {
			parts = append(parts, "{"+token.Column+"}")
		}
	}
	keepingDots := strings.Join(append(parts, "{"+dotted.Column+">}"), ".")
	return "use this subject in consumers' filters; or keep the dots with OUTBOX_SUBJECT=" + quote.Shell(keepingDots) +
		", but first prepare the stream and its consumers as in " + guide
}
