package route

import (
	"errors"
	"fmt"
	"slices"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
)

// SetPublish is the remedy that turns the check of interest off, with its cost.
const SetPublish = "set OUTBOX_ON_NO_CONSUMER=publish, with which a stream with interest retention drops every event that has no consumer yet"

// ErrNoConsumer is the cause of a Stream.Check that has read all consumers, and knows of none that wants the message.
var ErrNoConsumer = errors.New("no consumer")

// Stream has the settings of a stream that decide what becomes of a message. It isn't changed once it is read.
type Stream struct {
	Name string
	// Unreadable says why only the name is known, from an ack. It is nil if the settings were read.
	Unreadable error

	Subjects   []string
	Transform  Transform
	NoAck      bool
	AllowsTTL  bool
	MaxMsgSize int // in bytes; below 1: it has no limit of its own
	Limits     Limits
	// IsClustered says that the stream is in a cluster, even if it has only one replica.
	IsClustered bool
	// NeedsInterest says that the stream acknowledges and drops a message that matches none of Filters, which are those of its consumers.
	NeedsInterest bool
	Filters       []string
	// FiltersErr says why the stream may have more consumers than Filters shows.
	FiltersErr error
	// IsAway says that the stream seems to have no leader. FiltersErr then has the error of the attempt to read it.
	IsAway bool
}

// Has reports whether the subject is among the stream's.
func (s *Stream) Has(subject string) bool { return MatchesAny(s.Subjects, subject) }

// Overlaps reports whether the stream has some subject of the pattern.
func (s *Stream) Overlaps(pattern string) bool {
	return slices.ContainsFunc(s.Subjects, func(own string) bool { return Overlaps(own, pattern) })
}

// Keeps reports whether a message that reaches the stream is safe from being dropped for lack of interest.
// If the subject isn't the stream's, NATS has mapped it, and the message may be stored with any subject.
func (s *Stream) Keeps(subject string) bool {
	if s.NeedsInterest && s.Has(subject) {
		return MatchesAny(s.Filters, s.Transform.Apply(subject))
	}
	return s.KeepsAll()
}

// KeepsAll reports whether Keeps holds for every subject.
func (s *Stream) KeepsAll() bool {
	switch {
	case !s.NeedsInterest, slices.Contains(s.Filters, ">"):
		return true
	case s.Transform.Destination != "", len(s.Subjects) == 0:
		return false
	}
	return !slices.ContainsFunc(s.Subjects, func(own string) bool { return !MatchesAny(s.Filters, own) })
}

// Check returns why a message on the subject must not be sent to the stream at present, or nil.
func (s *Stream) Check(subject string) error {
	switch {
	case s.NoAck:
		return &fault.Error{What: fmt.Sprintf("stream %s has no_ack, so the relay would never know what is stored", s.Name),
			Remedy: "remove that setting as a NATS administrator: `" + quote.StreamCommand("edit", s.Name, "--force --ack") + "`"}
	case s.IsAway:
		return &fault.Error{What: fault.Of(s.FiltersErr).What, Remedy: "check that a majority of the stream's servers is running"}
	case s.Keeps(subject):
		return nil
	case s.FiltersErr != nil:
		return &fault.Error{What: fmt.Sprintf("stream %s has interest retention, and its consumers can't be read (%s)", s.Name, s.FiltersErr),
			Remedy: "fix that, or " + SetPublish}
	case len(s.Filters) > 0 && (!s.Has(subject) || !IsLiteral(s.Transform.Apply(subject))):
		return &fault.Error{What: fmt.Sprintf("stream %s has interest retention, and NATS changes the subject, so no consumer's filter is known to match", s.Name),
			Remedy: "if the consumers exist, " + SetPublish + "; or use a consumer without a filter", Cause: ErrNoConsumer}
	}
	return &fault.Error{What: fmt.Sprintf("stream %s has interest retention and no consumer for the subject, so it would drop the message", s.Name),
		Remedy: "start the service that consumes it, or create its consumer; if nobody needs such events, " + SetPublish, Cause: ErrNoConsumer}
}

// Mapping says that a stream has answered a subject that it isn't known to have. NATS can map a subject, import it from
// another account, or pass it to the hub of a leaf node, and shows none of that to a client.
type Mapping struct {
	// Subject has a wildcard in place of the aggregate id.
	Subject string `json:"subject"`
	Stream  string `json:"stream"`
	// IsRemote says that the stream belongs to another account or domain.
	IsRemote bool `json:"remote,omitempty"`
}

// ErrNotInAccount says that a stream was deleted, or that it is remote.
var ErrNotInAccount = MarkUnreadable(errors.New("the relay's account and domain have no stream of that name"))

type unreadableError struct{ error }

func (e *unreadableError) Unwrap() error { return e.error }

// MarkUnreadable marks the failure of a request to JetStream as one that waiting won't end. The text stays the same.
func MarkUnreadable(err error) error { return &unreadableError{err} }

// IsUnreadable reports whether an error has the mark of MarkUnreadable.
func IsUnreadable(err error) bool { return errors.As(err, new(*unreadableError)) }

// IsTransient reports whether a request to JetStream has failed, and may work later.
func IsTransient(err error) bool { return err != nil && !IsUnreadable(err) }
