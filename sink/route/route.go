// Package route decides whether a stream takes and keeps the messages of a subject. It is pure.
package route

import (
	"slices"
	"strings"

	"outbox-relay/internal/fault"
)

// AnyStream is the stream's name with OUTBOX_STREAM_MODE=any, in the configuration and in the checkpoint. No real stream can have it.
// To a start, it is a stream that is always empty, so there is nothing to match and no late copy to wait for.
const AnyStream = "*"

// SetAny is the remedy for a stream that the relay can't have to itself.
const SetAny = "set OUTBOX_STREAM_MODE=any, which works with shared streams and keeps the order of each aggregate (see docs/streams.md)"

// TrustRun is how many of the relay's events its own stream must store in a row, with no other message between them, before the relay stops
// expecting another publisher. Consumed and expired messages then count as the relay's events again.
const TrustRun = 32

// AdviseAggregateID returns the remedy for events that wait for each other with OUTBOX_STREAM_MODE=any, because they have no aggregate id.
func AdviseAggregateID(isTableAsIs bool) string {
	if !isTableAsIs {
		return "have the application fill in the aggregate id: only events with the same one wait for each other"
	}
	return "set OUTBOX_COLUMN_AGGREGATE_ID to the column within whose values the order matters, and have the application fill it in; " +
		"if order doesn't matter, name the column of the row's id. Stop all relays cleanly (SIGTERM) before you change that variable; messages then gain the header ce-subject"
}

// PublishOnly is the advice for a NATS user that may not use JetStream's API.
const PublishOnly = "a user that may only publish needs OUTBOX_STREAM_MODE=any, with which events can repeat (see docs/streams.md), " +
	"and usually OUTBOX_NATS_INBOX_PREFIX=_INBOX"

// ErrNoStream says that no stream has a subject.
var ErrNoStream = &fault.Error{What: "no stream has the subject",
	Remedy: "if the subject had a stream, first read the NATS server's log, and copy its store: declaring a stream that NATS failed to load can " +
		"destroy it. Then check OUTBOX_NATS_URL and OUTBOX_SUBJECT; if they are right, start the service that declares the stream, " +
		"or add the subject to the stream that its consumers read"}

// MatchesAny reports whether one of the patterns matches the subject. If the subject has wildcards, that pattern must match all that they do.
func MatchesAny(patterns []string, subject string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool { return matches(pattern, subject) })
}

func matches(pattern, subject string) bool {
	for pattern != ">" {
		want, patternRest, patternContinues := strings.Cut(pattern, ".")
		got, subjectRest, subjectContinues := strings.Cut(subject, ".")
		switch {
		case got == ">", want != "*" && want != got, patternContinues != subjectContinues:
			return false
		case !patternContinues:
			return true
		}
		pattern = patternRest
		subject = subjectRest
	}
	return true
}

// Overlaps reports whether some subject matches both patterns.
func Overlaps(a, b string) bool {
	first := strings.Split(a, ".")
	second := strings.Split(b, ".")
	for i := range min(len(first), len(second)) {
		x := first[i]
		switch y := second[i]; {
		case x == ">" || y == ">":
			return true
		case x != y && x != "*" && y != "*":
			return false
		}
	}
	return len(first) == len(second)
}

// Widen puts a wildcard in place of each token in which the pattern differs from the most similar of the others. It returns the
// pattern itself if no other has the same length and a token in common.
func Widen(pattern string, others []string) string {
	tokens := strings.Split(pattern, ".")
	wider := pattern
	mostShared := 0
	for _, other := range others {
		merged := strings.Split(other, ".")
		if len(merged) != len(tokens) {
			continue
		}
		shared := 0
		for i, token := range tokens {
			if merged[i] == token {
				shared++
			} else {
				merged[i] = "*"
			}
		}
		if shared > mostShared {
			mostShared = shared
			wider = strings.Join(merged, ".")
		}
	}
	return wider
}

// IsLiteral reports whether a pattern has no wildcard.
func IsLiteral(pattern string) bool { return !strings.ContainsAny(pattern, "*>") }

// ShapeOf puts a wildcard in place of the subject's last token that every list of patterns leaves open. It returns the subject itself if
// there is no such token. An empty list leaves all open.
func ShapeOf(subject string, lists ...[]string) string {
	tokens := strings.Split(subject, ".")
	for i := len(tokens) - 1; i > 0; i-- {
		shape := strings.Join(slices.Concat(tokens[:i], []string{"*"}, tokens[i+1:]), ".")
		if !slices.ContainsFunc(lists, func(patterns []string) bool { return len(patterns) > 0 && !MatchesAny(patterns, shape) }) {
			return shape
		}
	}
	return subject
}
