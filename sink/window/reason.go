package window

import "fmt"

// Reason is why a window broke. It is a label of a metric.
type Reason string

const (
	Disconnected Reason = "disconnected"    // the connection was lost, or did not take a message
	Unanswered   Reason = "unanswered"      // an answer is overdue, or there is no JetStream to give one
	OutOfOrder   Reason = "out_of_sequence" // another message, a foreign one or a late copy, had taken the place in the stream
	Duplicate    Reason = "duplicate"       // the stream already has a message with the id
	Refused      Reason = "refused"         // the stream refused a message for another reason
	Misrouted    Reason = "misrouted"       // an answer came that isn't from our stream
	Shifted      Reason = "shifted"         // events get other sequences than an earlier session gave them
	Unstored     Reason = "unstored"        // the stream did not store an event and did not answer, and refused what followed
	Crowded      Reason = "shared"          // a message of others, on a subject of their own, had taken the place in the stream
)

// Reasons lists all reasons.
var Reasons = []Reason{Disconnected, Unanswered, OutOfOrder, Duplicate, Refused, Misrouted, Shifted, Unstored, Crowded}

// Breakage is what broke a window: the reason for the metric, and the error for people.
type Breakage struct {
	Reason Reason
	Err    error
	seen   bool // the stream was read since, and shows the reason
}

// Clear reports whether the reason is the cause. A wrong place and silence are only symptoms: what is behind
// them shows when the stream is read.
func (b *Breakage) Clear() bool { return b.seen || b.Reason != OutOfOrder && b.Reason != Unanswered }

func (b *Breakage) Error() string { return b.Err.Error() }

func (b *Breakage) Unwrap() error { return b.Err }

// refusedError is an error with which the stream has answered a publish.
type refusedError struct {
	code int
	text string
}

func (e *refusedError) Error() string {
	return fmt.Sprintf("the stream refuses a message: %s (JetStream error %d)", e.text, e.code)
}

// JetStreamCode lets the window's owner choose a remedy.
func (e *refusedError) JetStreamCode() int { return e.code }
