package route

import (
	"fmt"
	"time"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
)

// Limits has the settings of a stream that decide what helps when it is full. A limit below 1 is none.
type Limits struct {
	Stream            string
	MaxMsgs, MaxBytes int64
	MaxAge            time.Duration
	// RefusesWhenFull is the setting "discard new".
	RefusesWhenFull bool
	// FreesOnAck says that it has workqueue or interest retention.
	FreesOnAck  bool
	DeniesPurge bool
}

// Remedies for the limits that all streams share.
const (
	AdviseFullAccount = "raise the account's storage limit (max_file, or max_mem), or free space in any of its streams"
	AdviseFullServer  = "raise the server's storage limit (max_file_store), or free space in any of its streams"
)

// AdviseFull returns a fault with only the remedy for a stream that has reached a limit of its own. Its command doubles the limits.
func (l Limits) AdviseFull() *fault.Error {
	flags := "--force"
	if l.MaxMsgs > 0 {
		flags += fmt.Sprintf(" --max-msgs=%d", 2*l.MaxMsgs)
	}
	if l.MaxBytes > 0 {
		flags += fmt.Sprintf(" --max-bytes=%d", 2*l.MaxBytes)
	}
	command := quote.StreamCommand("edit", l.Stream, flags)
	return &fault.Error{Remedy: "as a NATS administrator, raise the stream's limits with `" + command + "`; or " + l.adviseFreeingAs(""), Shell: command}
}

// AdviseFreeing says what frees space in a stream with this retention.
func (l Limits) AdviseFreeing() string { return l.adviseFreeingAs("as a NATS administrator, ") }

// adviseFreeingAs begins with prefix, which says who must act. Pass an empty one if that was said already.
func (l Limits) adviseFreeingAs(prefix string) string {
	if l.FreesOnAck {
		return "have the consumers acknowledge their messages, and give each subject a consumer"
	}
	advice := prefix + "remove the messages that no consumer needs, those before sequence N, with `" +
		quote.StreamCommand("purge", l.Stream, "--seq=N") + "`"
	if l.DeniesPurge {
		advice = prefix + "since the stream denies a purge, lower its max_age, which also deletes unread messages"
	}
	if l.MaxAge > 0 {
		advice += ", or wait until they are " + formatAge(l.MaxAge) + " old"
	}
	return advice + ". Acks free no space in this stream"
}

// formatAge writes a limit of several whole days as "30 days" instead of "720h0m0s".
func formatAge(age time.Duration) string {
	const day = 24 * time.Hour
	if age > day && age%day == 0 {
		return fmt.Sprintf("%d days", age/day)
	}
	return age.String()
}
