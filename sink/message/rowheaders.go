package message

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/header"
)

// rowHeaders adds the row's own headers to the message.
func (b *Builder) rowHeaders() error {
	err := header.Each(&b.config.Columns, &b.event, b.rowHeader)
	if errors.Is(err, header.ErrNoObject) {
		return Rejectf("%s", err)
	}
	return err
}

// rowHeader validates one of the row's headers, and adds it to the message.
func (b *Builder) rowHeader(name string, value []byte) error {
	attribute := len(name) > 3 && strings.EqualFold(name[:3], "ce-")
	switch {
	case !header.IsLegalName(name):
		return Rejectf("the row's header %q cannot be a header's name: it is empty, or has a space, a colon or a character that is not printable ASCII", quote.Cut(name))
	case strings.EqualFold(name, header.TTL):
		if err := b.checkTTL(string(value)); err != nil {
			return err
		}
		// The server recognizes the header only if it is spelled exactly "Nats-TTL".
		name = header.TTL
	case b.repeatsID(name, value):
		return nil
	case header.IsReserved(name):
		return Rejectf("the row's header %q is reserved: rows can't set names that start with Nats- or Outbox-, except Nats-TTL, or the CloudEvents attributes that the relay sets", quote.Cut(name))
	case !header.IsLegalValue(value):
		return Rejectf("the row's header %q has a control character in its value", quote.Cut(name))
	case isStatus(name, value) && len(b.event.Payload) == 0:
		return Rejectf("the row's header Status, with an empty payload, makes clients take the event for a control message: rename the header")
	}
	if problem := b.findClientProblem(name, value); problem != "" {
		b.unreadable = fmt.Sprintf("%q: %s", quote.Cut(name), problem)
		if b.config.ParkUnreadable {
			return Rejectf("some clients can't read the row's header %s", b.unreadable)
		}
	}
	if !attribute {
		value = b.encodeOrWarn(name, value)
	}
	value = b.declared.note(name, value)
	if attribute {
		b.encoded(name, value)
	} else {
		b.plain(name, value)
	}
	return nil
}

// repeatsID reports whether one of the row's headers only has the row's id, in a place where the relay puts the event's id anyway.
func (b *Builder) repeatsID(name string, value []byte) bool {
	isIDHeader := strings.EqualFold(name, NATSIDHeader) || b.config.CloudEvents && strings.EqualFold(name, "ce-id")
	if !isIDHeader {
		return false
	}
	id := string(b.event.ID)
	if b.config.Columns.Several() {
		_, id = event.CutTable(id)
	}
	return string(value) == id
}

// maxTTL is the largest Nats-TTL that the relay accepts. The server computes the expiry time in Unix nanoseconds, which
// overflow in the year 2262. A message with a later expiry time would expire at once.
const maxTTL = 200 * 365 * 24 * time.Hour

// checkTTL rejects a Nats-TTL header if its value is invalid, or if the stream doesn't support TTLs. The relay must check that
// itself, since an old server silently ignores the header. Source: parseMessageTTL in nats-server's server/stream.go.
func (b *Builder) checkTTL(value string) error {
	if !b.AllowsTTL {
		return Rejectf("the row's header Nats-TTL needs a stream that allows it: set allow_msg_ttl (nats-server 2.11 or newer)")
	}
	lifetime, err := time.ParseDuration(value)
	// A plain number without a sign means seconds.
	if seconds, notSeconds := strconv.ParseUint(value, 10, 33); notSeconds == nil {
		lifetime = time.Duration(seconds) * time.Second
		err = nil
	}
	if value != "never" && (err != nil || lifetime < time.Second || lifetime > maxTTL) {
		return Rejectf("the row's header Nats-TTL is %q: write a duration of at least a second and at most 200 years, such as 90s or 24h, or never", quote.Cut(value))
	}
	return nil
}

func blank(c byte) bool { return c == ' ' || c == '\t' }
