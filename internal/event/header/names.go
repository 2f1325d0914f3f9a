package header

import (
	"slices"
	"strings"
)

// TTL is the only name with a reserved prefix that a row may have.
const TTL = "Nats-TTL"

// IsLegalName reports whether a header can have the name.
func IsLegalName(name string) bool {
	for i := range len(name) {
		if c := name[i]; c <= ' ' || c > '~' || c == ':' {
			return false
		}
	}
	return name != ""
}

// IsLegalValue reports whether a header can have the value. A line break in it could add headers, or a
// message.
func IsLegalValue(value []byte) bool {
	for _, c := range value {
		if c < ' ' && c != '\t' || c == 0x7F {
			return false
		}
	}
	return true
}

// attributes are the CloudEvents attributes that the relay sets.
var attributes = []string{"ce-specversion", "ce-source", "ce-id", "ce-type", "ce-aggregatetype", "ce-eventversion", "ce-subject", "ce-time"}

// IsReserved reports whether the relay or NATS give the header a meaning.
func IsReserved(name string) bool {
	for _, prefix := range []string{"nats-", "outbox-"} {
		if len(name) >= len(prefix) && strings.EqualFold(name[:len(prefix)], prefix) {
			return true
		}
	}
	return slices.ContainsFunc(attributes, func(set string) bool { return strings.EqualFold(name, set) })
}
