package fault

import (
	"strings"

	"outbox-relay/internal/base/quote"
)

// This file has the codes with which some stored reasons of parked events begin.

// ParkCode is the beginning of a reason on which a decision depends. Later releases read these values, so they
// must never change. The rest of a reason is for people.
type ParkCode string

const (
	// ParkedAsDuplicate says that the stream has another event with this id.
	ParkedAsDuplicate ParkCode = "duplicate id"
	// ParkedByHand says that an operator has parked the event, maybe before the relay has read it.
	ParkedByHand ParkCode = "parked by hand"
	// ParkedAsFollower says that an earlier event of the same aggregate is parked. The rest of the reason is that event's id.
	ParkedAsFollower ParkCode = "behind a parked event"
)

// Reason returns the reason to store. detail may be empty.
func (c ParkCode) Reason(detail string) string {
	if detail == "" {
		return string(c)
	}
	return string(c) + ": " + detail
}

// Begins reports whether a reason has the code.
func (c ParkCode) Begins(reason string) bool {
	code, _, _ := strings.Cut(reason, ":")
	return code == string(c)
}

// Matches returns the SQL condition that a stored reason has the code. It is false for NULL.
func (c ParkCode) Matches(reason string) string {
	return "(pg_catalog.split_part(" + reason + ", ':', 1) = " + quote.Literal(string(c)) + ") is true"
}

// ParkedLogMessage is the message of the log line about a parked event.
const ParkedLogMessage = "event parked: it can't be published as it is"

// EncodedDotLogMessage is the message of the log line about the first subject that has an encoded dot.
const EncodedDotLogMessage = "a dot in a value becomes =2E in the subject"
