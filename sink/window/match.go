package window

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"outbox-relay/internal/event/rowversion"

	"github.com/jackc/pglogrepl"
)

// Message is what the stream has at a sequence.
type Message struct {
	Sequence uint64
	ID       string // its Nats-Msg-Id; empty: it has none, or is gone
	Gone     bool   // it was there, and was consumed, expired or purged
	Other    string // its subject, if the relay never publishes on that: the message is foreign whatever it says; otherwise empty
	// Stranger is its subject, if that may be one of the relay's, and its headers show that no session of this outbox has sent it.
	Stranger string
	Before   int       // how many other messages of that kind stand right before it, and are not listed
	Deleted  bool      // it is gone, and no limit or consumer explains that: somebody has deleted it
	StoredAt time.Time // by the server's clock, and never evidence of an event
	// Payload, Origin, Created and Version are as in Evidence.
	Payload Digest
	Origin  string
	Created string
	Version rowversion.Digest
	// Timeline and Commit are those of its Outbox-Position; zero: it has none, or its event came from the table.
	Timeline int32
	Commit   pglogrepl.LSN
	Undone   bool // the database no longer has its event, as after a failover or restore, and can give its ID to another
}

// At returns the entry of a tail that stands for the message at a sequence; nil: it has none.
func At(tail []Message, sequence uint64) *Message {
	i, _ := slices.BinarySearchFunc(tail, sequence, func(m Message, sequence uint64) int { return cmp.Compare(m.Sequence, sequence) })
	if i == len(tail) || sequence < tail[i].Sequence-uint64(tail[i].Before) {
		return nil
	}
	return &tail[i]
}

// Append adds the next message to a tail. Of a run of messages that are others' for certain, a tail keeps the
// last one: the relay may have been down for days next to them.
func Append(tail []Message, next Message) []Message {
	if last := len(tail) - 1; next.Other != "" && last >= 0 && tail[last].Other != "" {
		next.Before += tail[last].Before + 1
		tail = tail[:last]
	}
	return append(tail, next)
}

// Candidate is an event that may be in the stream.
type Candidate struct {
	ID       string // the Nats-Msg-Id of its message
	Evidence Evidence
	Maybe    bool // a copy of it may have been stored; false: none was sent, or all were refused
	// Doubtful says that every copy may have been refused, which happens if others publish to the stream. A
	// message that is gone may have been theirs.
	Doubtful bool
}

// Found is what the messages behind the last known one prove about the candidates.
type Found struct {
	Proved    int            // the candidates up to the last stored one; those that Stored lacks were overtaken
	Stored    map[int]uint64 // the sequences of stored candidates, by index
	Unmatched []Message      // messages that belong to no candidate
	Namesakes []string       // the ids of those among them that a different candidate has, too
	Counted   []string       // the ids of stored candidates that no message proves: each stands for a sequence that is gone
	Deleted   int            // how many of the lost sequences were deleted, and may have been candidates that are sent again
	Lost      int            // how many sequences are gone and belonged to no candidate
	Others    Others         // messages that are foreign for certain
	// Versions are those that the messages of stored candidates show, by index. A message that is gone shows none.
	Versions map[int]rowversion.Digest
}

// Others are messages of other publishers, on subjects on which the relay never publishes.
type Others struct {
	Messages int
	Subject  string // of the last one; empty: there is none
}

// Overtaken returns the index of the first candidate that a later one has overtaken, or -1. Such a
// candidate isn't stored yet, or at a higher sequence than the later one.
func (f Found) Overtaken() int {
	first, least := -1, uint64(math.MaxUint64)
	for i := f.Proved - 1; i >= 0; i-- {
		sequence, stored := f.Stored[i]
		if !stored || sequence > least {
			first = i
		}
		if stored {
			least = min(least, sequence)
		}
	}
	return first
}

// Overtaker returns the index of the last candidate that has overtaken this one.
func (f Found) Overtaker(overtaken int) int {
	place, stored := f.Stored[overtaken]
	for i := f.Proved - 1; i > overtaken; i-- {
		if sequence, there := f.Stored[i]; there && (!stored || sequence < place) {
			return i
		}
	}
	return overtaken
}

// Shifted reports whether the next candidate gets another sequence than it was given when it was sent the
// first time.
func (f Found) Shifted() bool {
	return len(f.Unmatched)+f.Lost+f.Others.Messages > 0 || f.Overtaken() >= 0
}

// AmbiguousError says that messages are gone which may have been events of this relay or not, so that
// nobody can tell which events are stored. An operator has to choose.
type AmbiguousError struct {
	Stream string // its name; empty until inStream adds it
	First  uint64 // the first of the gone sequences
	Last   uint64 // the last of them
	Reason string // why they can't be attributed
	few    bool   // more messages are gone than there are events: other ones may have been stored there
	doubt  bool   // it depends on which events were refused: only this session could know, so another one can't do better
}

func (e *AmbiguousError) Error() string {
	return fmt.Sprintf("messages %d to %d of stream %s are gone, and it isn't known whether they were this relay's events: %s",
		e.First, e.Last, e.Stream, e.Reason)
}

// Match compares the messages behind the last known sequence with the events behind the last known event,
// both in order. foreign says that messages of other publishers were seen lately in the stream. The error is
// an *AmbiguousError.
//
// A message with an event's id and evidence proves that this event is stored, and so is every event before it,
// since events are stored in order: each of those was stored at a sequence that is gone by now. A run of gone
// sequences at the end counts as the next events, one each, unless something else may have been stored
// there.
func Match(tail []Message, events []Candidate, foreign bool) (Found, error) {
	f := Found{Stored: map[int]uint64{}}
	places := make(map[string][]int, len(events)) // more than one: an id was used again
	for i, e := range events {
		places[e.ID] = append(places[e.ID], i)
	}
	gone := make([]Message, 0, 16) // since the last match
	for _, m := range tail {
		switch {
		case m.Gone:
			gone = append(gone, m)
			continue
		case m.Other != "":
			f.Others = Others{f.Others.Messages + m.Before + 1, m.Other}
			continue
		}
		i := f.findCandidate(m, events, places[m.ID])
		if i < 0 && len(places[m.ID]) > 0 {
			f.Namesakes, m.Undone = append(f.Namesakes, m.ID), true
		}
		if i < 0 || m.ID == "" || m.Undone {
			f.Unmatched = append(f.Unmatched, m)
			continue
		}
		f.noteVersion(i, m.Version)
		if i < f.Proved { // overtaken, and sent again behind: proved by itself
			f.Stored[i] = m.Sequence
			continue
		}
		if err := f.before(events, i, gone, foreign || f.foreign()); err != nil {
			return f, err
		}
		f.Stored[i] = m.Sequence
		f.Proved = i + 1
		gone = gone[:0]
	}
	return f, f.trailing(events, gone, foreign || f.foreign())
}

func (f *Found) noteVersion(candidate int, version rowversion.Digest) {
	if version == (rowversion.Digest{}) {
		return
	}
	if f.Versions == nil {
		f.Versions = map[int]rowversion.Digest{}
	}
	f.Versions[candidate] = version
}

// foreign reports whether messages were found that are not the candidates': one that is gone may then have
// been foreign, too.
func (f *Found) foreign() bool { return len(f.Unmatched)+f.Others.Messages > 0 }

// findCandidate returns the index of the message's event: the next one that agrees with it, or else one that was
// overtaken; -1 if there is none. sameID are the indexes of the events with the message's id.
func (f *Found) findCandidate(m Message, events []Candidate, sameID []int) int {
	overtaken := -1
	for _, i := range sameID {
		switch {
		case !m.Agrees(events[i].Evidence):
		case i >= f.Proved:
			return i
		case overtaken < 0:
			overtaken = i
		}
	}
	return overtaken
}

// before decides about the events between the last match and event i. Each one that is stored must have one
// of the gone sequences, unless foreign messages had some of them. If no sequence is gone there, the events
// were overtaken.
func (f *Found) before(events []Candidate, i int, gone []Message, foreign bool) error {
	var maybe []int
	for k := f.Proved; k < i; k++ {
		if events[k].Maybe {
			maybe = append(maybe, k)
		}
	}
	switch {
	case len(gone) == 0:
	case len(maybe) == 0:
		f.Lost += len(gone)
	case foreign: // one of others takes the place of an event, which is overtaken by those behind it
		return ambiguous(gone, "messages of other publishers were seen in the stream")
	case slices.ContainsFunc(events[f.Proved:i], Candidate.inDoubt):
		return doubted(gone, events[f.Proved:i])
	case len(gone) != len(maybe):
		return ambiguous(gone, fmt.Sprintf("event %s, which is stored, follows %d events that may have been stored there", events[i].ID, len(maybe)))
	default:
		for n, k := range maybe {
			f.Stored[k] = gone[n].Sequence
			f.Counted = append(f.Counted, events[k].ID)
		}
	}
	return nil
}

// trailing decides about the gone sequences behind the last match. No later message proves anything there,
// so they count as events only if nothing else can have been stored. A deleted message never counts: it may have
// been a test by hand, so the events are sent.
func (f *Found) trailing(events []Candidate, gone []Message, foreign bool) error {
	if len(gone) == 0 {
		return nil
	}
	maybe := 0
	for _, e := range events[f.Proved:] {
		if !e.Maybe {
			break
		}
		maybe++
	}
	switch {
	case maybe == 0:
		f.Lost += len(gone)
		return nil
	case gone[0].Deleted: // then all are, since limits remove the oldest messages first
		f.Lost, f.Deleted = f.Lost+len(gone), len(gone)
		return nil
	case foreign:
		return ambiguous(gone, "messages of other publishers were seen in the stream")
	case slices.ContainsFunc(events[f.Proved:f.Proved+maybe], Candidate.inDoubt):
		return doubted(gone, events[f.Proved:])
	case len(gone) > maybe:
		err := ambiguous(gone, fmt.Sprintf("only %d events can have been stored there", maybe))
		err.few = true
		return err
	}
	for _, m := range gone {
		f.Stored[f.Proved] = m.Sequence
		f.Counted = append(f.Counted, events[f.Proved].ID)
		f.Proved++
	}
	return nil
}

// inDoubt reports whether the event was stored or refused, and nobody knows which.
func (c Candidate) inDoubt() bool { return c.Maybe && c.Doubtful }

// doubted returns the error that names the first event which may have been refused.
func doubted(gone []Message, events []Candidate) *AmbiguousError {
	first := slices.IndexFunc(events, Candidate.inDoubt)
	err := ambiguous(gone, fmt.Sprintf("event %s was stored there or refused, and the answer to it was lost", events[first].ID))
	err.doubt = true
	return err
}

// inStream adds the stream's name to an *AmbiguousError.
func inStream(stream string, err error) error {
	var ambiguous *AmbiguousError
	if errors.As(err, &ambiguous) {
		ambiguous.Stream = stream
	}
	return err
}

func ambiguous(gone []Message, reason string) *AmbiguousError {
	return &AmbiguousError{First: gone[0].Sequence, Last: gone[len(gone)-1].Sequence, Reason: reason}
}
