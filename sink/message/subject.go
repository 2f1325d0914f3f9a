package message

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/event"
	"outbox-relay/sink/route"
)

// Subject returns the subject of the event's message; empty: it can't have one. It is for traces, and
// builds no message.
func Subject(config Config, e *event.Event) string {
	b := NewBuilder(config)
	b.reset(e)
	if b.makeSubject() != nil {
		return ""
	}
	return string(b.subject)
}

// makeSubject writes the subject.
func (b *Builder) makeSubject() (err error) {
	if b.config.isVerbatim() {
		b.subject = append(b.subject, *b.columns[0]...)
		err = b.checkVerbatim(string(b.subject))
	} else {
		b.joinTokens()
	}
	if n := len(b.subject); n > maxControlLine-ReplyRoom {
		return Rejectf("the subject has %d bytes: NATS accepts at most %d", n, maxControlLine-ReplyRoom)
	}
	return err
}

// joinTokens fills in the template. If a value is too long for a token and is cut, a header has it whole.
func (b *Builder) joinTokens() {
	b.dotted = nil
	for i, token := range b.config.Subject {
		if i > 0 {
			b.subject = append(b.subject, '.')
		}
		if token.Column == "" {
			b.subject = append(b.subject, token.Literal...)
			continue
		}
		write := appendToken
		if token.Rest {
			write = appendTokens
		} else if b.columns[i] != &b.event.AggregateID && bytes.IndexByte(*b.columns[i], '.') >= 0 {
			b.dotted = &b.config.Subject[i]
		}
		var whole bool
		if b.subject, whole = write(b.subject, *b.columns[i]); !whole {
			b.encoded("Outbox-"+token.Column, *b.columns[i])
		}
	}
}

// MakePattern returns the subject that was just built, with wildcards in place of the aggregate id. A column that gives
// several tokens can contain that id, too.
func (b *Builder) MakePattern(subject string) string {
	var tokens []string
	for i, token := range b.config.Subject {
		isAggregateID := b.columns[i] == &b.event.AggregateID
		mayContainID := token.Rest && len(b.event.AggregateID) > 0
		if !isAggregateID && !mayContainID {
			continue
		}
		if tokens == nil {
			tokens = strings.Split(subject, ".")
		}
		if !token.Rest {
			tokens[i] = "*"
			continue
		}
		parts := bytes.Split(*b.columns[i], dot)
		id := bytes.Split(b.event.AggregateID, dot)
		for at := len(parts) - len(id); at >= 0; at-- {
			if slices.EqualFunc(parts[at:at+len(id)], id, bytes.Equal) {
				copy(tokens[i+at:], slices.Repeat([]string{"*"}, len(id)))
				break
			}
		}
	}
	if tokens == nil {
		return subject
	}
	return strings.Join(tokens, ".")
}

var dot = []byte(".")

const upperHex = "0123456789ABCDEF"

// appendToken appends a value as one subject token: bytes outside
// [A-Za-z0-9_-] become =XX, nothing is a lone =, and what is longer than 200
// bytes is cut and ends in =~ and the value's hash (whole is false then).
func appendToken(dst, value []byte) (out []byte, whole bool) {
	if len(value) == 0 {
		return append(dst, '='), true
	}
	start := len(dst)
	cut := start
	for _, c := range value {
		if len(dst)-start <= maxToken {
			cut = len(dst)
		}
		if plain(c) {
			dst = append(dst, c)
		} else {
			dst = append(dst, '=', upperHex[c>>4], upperHex[c&15])
		}
		if len(dst)-start > maxToken {
			sum := sha256.Sum256(value)
			dst = append(dst[:cut], "=~"...)
			return hex.AppendEncode(dst, sum[:8]), false
		}
	}
	return dst, true
}

// appendTokens appends a value with a token for each part between its dots. whole is false if one was cut.
func appendTokens(dst, value []byte) (out []byte, whole bool) {
	whole = true
	for more := true; more; {
		var part []byte
		var fits bool
		part, value, more = bytes.Cut(value, dot)
		dst, fits = appendToken(dst, part)
		if whole = whole && fits; more {
			dst = append(dst, '.')
		}
	}
	return dst, whole
}

// plain reports whether a byte can be part of a subject's token as it is.
func plain(c byte) bool {
	return c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || c == '_' || c == '-'
}

// isVerbatim reports whether the subject is one column's value, without escaping.
func (c Config) isVerbatim() bool { return len(c.Subject) == 1 && c.Subject[0].Rest }

// checkVerbatim refuses a row's subject that the stream wouldn't store, or that would reach a service of NATS.
func (b *Builder) checkVerbatim(subject string) error {
	problem := ""
	tokens := strings.Split(subject, ".")
	switch {
	case slices.Contains(tokens, ""):
		problem = "it is empty, or has an empty token"
	case strings.ContainsAny(subject, "*>"):
		problem = "it has a wildcard"
	case !utf8.ValidString(subject) || strings.ContainsFunc(subject, func(r rune) bool { return unicode.IsSpace(r) || unicode.IsControl(r) }):
		problem = "it has whitespace, a control character or invalid UTF-8"
	case slices.ContainsFunc(reservedPrefixes, func(prefix string) bool { return strings.HasPrefix(subject, prefix) }),
		strings.HasPrefix(subject+".", b.config.InboxPrefix+"."):
		problem = "NATS uses it for its own services or for replies"
	case len(b.StreamSubjects) > 0 && !route.MatchesAny(b.StreamSubjects, subject):
		problem = "the stream has only the subjects " + strings.Join(b.StreamSubjects, ", ")
	default:
		return nil
	}
	return Rejectf("the row's %s can't be used: %s", quote.Subject(subject), problem)
}

// reservedPrefixes begin the subjects of APIs, inboxes, service imports and gateways.
//
// Source: nats-server, server/accounts.go (replyPrefix) and server/gateway.go (gwReplyPrefix).
var reservedPrefixes = []string{"$", "_INBOX", "_R_.", "_GR_."}

// HasEncodedDot reports whether the subject has a dot that was encoded, and that consumers are likely to filter by.
func (b *Builder) HasEncodedDot() bool { return b.dotted != nil }

// AdviseOnDots says how to get a subject without encoded dots. It requires HasEncodedDot.
func (b *Builder) AdviseOnDots() string {
	template := b.config.Subject
	const guide = "docs/message.md#keeping-the-dots"
	if b.dotted != &template[len(template)-1] {
		return "use this subject in consumers' filters, or write " + b.dotted.Column + " without dots: only the last value of a subject can keep them; see " + guide
	}
	var parts []string
	for _, token := range template[:len(template)-1] {
		if token.Column == "" {
			parts = append(parts, token.Literal)
		} else {
			parts = append(parts, "{"+token.Column+"}")
		}
	}
	keepingDots := strings.Join(append(parts, "{"+b.dotted.Column+">}"), ".")
	return "use this subject in consumers' filters; or keep the dots with OUTBOX_SUBJECT=" + quote.Shell(keepingDots) +
		", but first prepare the stream and its consumers as in " + guide
}
