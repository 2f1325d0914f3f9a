package provenance

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"outbox-relay/internal/base/quote"
)

// These are the kinds of incidents. An incident is a gap that only the running relay can see, at the moment when it happens. The strings
// are stored in the checkpoint, so don't change them.
const (
	// ChangedRows is for rows that differ from their messages. Its examples are ids.
	ChangedRows GapKind = "changed_rows"
	// PhantomEvents is for messages whose transactions a failover or restore has lost. Its examples are ids.
	PhantomEvents GapKind = "phantom_events"
	// UncheckedEvents means that the relay couldn't check whether the database still has some published events. The examples are event
	// ids.
	UncheckedEvents GapKind = "unchecked_events"
	// UncheckedRows means that adopt couldn't check whether the old relay had published all rows. The examples are table names.
	UncheckedRows GapKind = "unchecked_rows"
	// UnrecordedSkips is for skipped events that outbox_relay_skipped has refused. Its examples are the reasons for skipping.
	UnrecordedSkips GapKind = "unrecorded_skips"
	// UnknownStatuses is for rows that a backfill has skipped, and that `outbox-relay status` doesn't find by itself. Its examples are tables.
	UnknownStatuses GapKind = "unknown_statuses"
	// VanishedRows is for UnreadInserts whose rows were gone when their table could be read again. Its examples are ids.
	VanishedRows GapKind = "vanished_rows"
	// LostEvents is for messages that the stream has lost, and that a refill couldn't send again. Its examples are ids.
	LostEvents GapKind = "lost_events"
	// LostFollowers is for followers whose rows were deleted before they were published. Its examples are ids.
	LostFollowers GapKind = "lost_followers"
	// UntrackedRows is for UnreadInserts whose ids were too many to keep. Its examples are tables.
	UntrackedRows GapKind = "untracked_rows"
)

// maxExamples bounds an Incident, which is part of the checkpoint's row.
const maxExamples = 10

// Incident sums up the occurrences of one kind, from the first that no operator has accepted.
type Incident struct {
	// First and Last are by Postgres's clock.
	First    time.Time     `json:"first"`
	Last     time.Time     `json:"last"`
	Examples []EscapedText `json:"examples,omitempty"`
	// HasMore is true if some examples didn't fit.
	HasMore bool `json:"more,omitempty"`
}

// ListExamples returns the examples in one line, each quoted for a shell.
func (i Incident) ListExamples() string {
	var words []string
	for _, example := range i.Examples {
		words = append(words, quote.Shell(string(example)))
	}
	if i.HasMore {
		words = append(words, "and more")
	}
	return strings.Join(words, ", ")
}

// NoteIncident records that an incident of this kind has happened, with some examples. If one is open already, it adds the examples to
// that one, and returns false. Calling it twice does no harm.
func (r *Record) NoteIncident(ctx context.Context, kind GapKind, examples ...string) (isNew bool, _ error) {
	err := r.changeGaps(ctx, func(present *Record, at time.Time) (*Facts, error) {
		isNew = !present.OpenGaps().Has(kind)
		incident := present.Incidents[kind]
		if isNew {
			incident = Incident{First: at}
		}
		incident.Last = at
		incident.addExamples(examples)
		incidents := map[GapKind]Incident{}
		maps.Copy(incidents, present.Incidents)
		incidents[kind] = incident
		return &Facts{Incidents: incidents}, nil
	})
	return isNew, err
}

func (i *Incident) addExamples(examples []string) {
	for _, text := range examples {
		switch example := EscapedText(quote.Cut(text)); {
		case example == "", slices.Contains(i.Examples, example):
		case len(i.Examples) < maxExamples:
			i.Examples = append(i.Examples, example)
		default:
			i.HasMore = true
		}
	}
}
