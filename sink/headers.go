package sink

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"outbox-relay/internal/quote"
)

// rowHeaders adds the members of the row's headers object as headers. Their order is random, as that of a Go map.
func (b *builder) rowHeaders() error {
	text := bytes.TrimSpace(b.event.Headers)
	if len(text) == 0 || string(text) == "{}" || string(text) == "[]" { // PHP writes an empty map as []
		return nil
	}
	var object map[string]json.RawMessage
	if err := json.Unmarshal(text, &object); err != nil {
		return rejected("the row's headers are not a JSON object")
	}
	for name, member := range object {
		if string(member) == "null" {
			continue
		}
		if err := b.rowHeader(name, headerValue(member)); err != nil {
			return err
		}
	}
	return nil
}

// headerValue returns the content of a string, and any other value as JSON on one line. member is valid JSON.
func headerValue(member json.RawMessage) []byte {
	var text string
	if json.Unmarshal(member, &text) == nil {
		return []byte(text)
	}
	var line bytes.Buffer
	_ = json.Compact(&line, member)
	return line.Bytes()
}

// rowHeader adds one member of the row's headers.
func (b *builder) rowHeader(name string, value []byte) error {
	attribute := len(name) > 3 && strings.EqualFold(name[:3], "ce-")
	switch {
	case !legalName(name):
		return rejected("the row's header %q cannot be a header's name: it is empty, or has a space, a colon or a character that is not printable ASCII", quote.Cut(name))
	case strings.EqualFold(name, "Nats-TTL"):
		if err := b.checkTTL(string(value)); err != nil {
			return err
		}
		name = "Nats-TTL" // the server knows it by this name only
	case reserved(name):
		return rejected("the row's header %q is reserved: rows can't set names that start with Nats- or Outbox-, except Nats-TTL, or the CloudEvents attributes that the relay sets", quote.Cut(name))
	case !legalValue(value):
		return rejected("the row's header %q has a control character in its value", quote.Cut(name))
	case isStatus(name, value) && len(b.event.Payload) == 0:
		return rejected("the row's header Status, with an empty payload, makes clients take the event for a control message: rename the header")
	}
	if problem := b.findClientProblem(name, value); problem != "" {
		b.unreadable = fmt.Sprintf("%q: %s", quote.Cut(name), problem)
		if b.config.ParkUnreadable {
			return rejected("some clients can't read the row's header %s", b.unreadable)
		}
	}
	value = b.declared.note(name, value)
	if attribute {
		b.encoded(name, value)
	} else {
		b.plain(name, value)
	}
	return nil
}

// maxTTL keeps a message's expiry before the year 2262. After it, the server's nanoseconds overflow, and the message
// expires at once.
const maxTTL = 200 * 365 * 24 * time.Hour

// checkTTL refuses a lifetime that the stream wouldn't take: a server that doesn't know the header ignores it.
//
// Source: nats-server, server/stream.go (parseMessageTTL).
func (b *builder) checkTTL(value string) error {
	if !b.expires {
		return rejected("the row's header Nats-TTL needs a stream that allows it: set allow_msg_ttl (nats-server 2.11 or newer)")
	}
	lifetime, err := time.ParseDuration(value)
	if seconds, notSeconds := strconv.ParseUint(value, 10, 33); notSeconds == nil { // a sign is refused
		lifetime, err = time.Duration(seconds)*time.Second, nil
	}
	if value != "never" && (err != nil || lifetime < time.Second || lifetime > maxTTL) {
		return rejected("the row's header Nats-TTL is %q: write a duration of at least a second and at most 200 years, such as 90s or 24h, or never", quote.Cut(value))
	}
	return nil
}

// legalName reports whether a header can have the name.
func legalName(name string) bool {
	for i := range len(name) {
		if c := name[i]; c <= ' ' || c > '~' || c == ':' {
			return false
		}
	}
	return name != ""
}

func blank(c byte) bool { return c == ' ' || c == '\t' }

// legalValue reports whether a header can have the value. A line break in it could add headers, or a
// message.
func legalValue(value []byte) bool {
	for _, c := range value {
		if c < ' ' && c != '\t' || c == 0x7F {
			return false
		}
	}
	return true
}

// attributes are the CloudEvents attributes that the relay sets.
var attributes = []string{"ce-specversion", "ce-source", "ce-id", "ce-type", "ce-aggregatetype", "ce-eventversion", "ce-subject", "ce-time"}

// reserved reports whether the relay or NATS give the header a meaning.
func reserved(name string) bool {
	for _, prefix := range []string{"nats-", "outbox-"} {
		if len(name) >= len(prefix) && strings.EqualFold(name[:len(prefix)], prefix) {
			return true
		}
	}
	return slices.ContainsFunc(attributes, func(set string) bool { return strings.EqualFold(name, set) })
}
