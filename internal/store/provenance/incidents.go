package provenance

import (
	"context"
	"slices"
	"strings"
	"time"

	"outbox-relay/internal/base/quote"
)

// IncidentKind names a harm that only the relay sees, and only at the moment when it happens. The values are stored.
type IncidentKind string

const (
	// ChangedRows is for rows that differ from their messages. Its examples are ids.
	ChangedRows IncidentKind = "changed_rows"
	// PhantomEvents is for messages whose transactions a failover or restore has lost. Its examples are ids.
	PhantomEvents IncidentKind = "phantom_events"
	// UnrecordedSkips is for skipped events that outbox_relay_skipped has refused. Its examples are the reasons for skipping.
	UnrecordedSkips IncidentKind = "unrecorded_skips"
	// UnknownStatuses is for rows that a backfill has skipped, and that `outbox-relay status` doesn't find by itself. Its examples are tables.
	UnknownStatuses IncidentKind = "unknown_statuses"
	// VanishedRows is for UnreadInserts whose rows were gone when their table could be read again. Its examples are ids.
	VanishedRows IncidentKind = "vanished_rows"
	// UntrackedRows is for UnreadInserts whose ids were too many to keep. Its examples are tables.
	UntrackedRows IncidentKind = "untracked_rows"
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

// OpenIncident returns the incident of a kind, unless there is none or an operator has accepted it.
func (f *Facts) OpenIncident(kind IncidentKind) (_ Incident, isOpen bool) {
	incident := f.Incidents[kind]
	return incident, incident.Last.After(f.IncidentsAccepted)
}

// NoteIncident begins or extends the incident of a kind. It can be repeated. Only the relay that has claimed the checkpoint calls it.
func (r *Record) NoteIncident(ctx context.Context, kind IncidentKind, examples ...string) error {
	if !r.CanStore {
		return nil
	}
	incident, isOpen := r.OpenIncident(kind)
	if !isOpen {
		incident = Incident{First: r.Now.At}
	}
	// If the clock has gone back, the incident must still come after the last acceptance.
	incident.Last = slices.MaxFunc([]time.Time{r.Now.At, r.IncidentsAccepted.Add(time.Microsecond)}, time.Time.Compare)
	for _, text := range examples {
		switch example := EscapedText(quote.Cut(text)); {
		case example == "", slices.Contains(incident.Examples, example):
		case len(incident.Examples) < maxExamples:
			incident.Examples = append(incident.Examples, example)
		default:
			incident.HasMore = true
		}
	}
	if r.Incidents == nil {
		r.Incidents = map[IncidentKind]Incident{}
	}
	r.Incidents[kind] = incident
	return r.store(ctx, Facts{Incidents: r.Incidents})
}

// AcceptAll records that an operator accepts the gaps up to a moment, and all other findings in these facts. An incident that the
// relay has extended since they were read stays open.
func (r *Record) AcceptAll(ctx context.Context, until Moment) error {
	if err := r.Accept(ctx, until); err != nil {
		return err
	}
	accepted := Facts{ConsumersAccepted: r.Now.At}
	for _, incident := range r.Incidents {
		if incident.Last.After(accepted.IncidentsAccepted) {
			accepted.IncidentsAccepted = incident.Last
		}
	}
	return r.store(ctx, accepted)
}
