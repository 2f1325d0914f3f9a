package provenance

import (
	"context"

	"outbox-relay/sink/route"
)

// Adopted keeps what the adopt command has found before it replaced the checkpoint, so that a second adopt gives the same advice.
type Adopted struct {
	// AwaitsStart is true if adopt has run, and no relay has started since.
	AwaitsStart bool `json:"awaits_start,omitempty"`
	// MayBeSetBack is true if adopt has seen signs that the database was restored from a backup.
	MayBeSetBack bool `json:"set_back,omitempty"`
	// HighestIDs has the highest integer id among the messages, by the table's name.
	HighestIDs map[string]int64 `json:"highest_ids,omitempty"`
	// HasUnknownIDs is true if adopt couldn't read some messages. Those may have had higher ids than HighestIDs shows.
	HasUnknownIDs bool `json:"unknown_ids,omitempty"`
}

// LastAdoption returns what adopt has stored since the relay's last start. That is the zero value if adopt hasn't run.
func (f *Facts) LastAdoption() Adopted {
	if f.Adopted == nil {
		return Adopted{}
	}
	return *f.Adopted
}

// NoteAdopted replaces Facts.Adopted. The zero value clears it.
func (r *Record) NoteAdopted(ctx context.Context, adopted Adopted) error {
	if !adopted.AwaitsStart && !r.LastAdoption().AwaitsStart {
		return nil
	}
	return r.store(ctx, Facts{Adopted: &adopted})
}

// NoteUndoneUntil stores the stream's last sequence. Call it after finding undone or unchecked events.
func (r *Record) NoteUndoneUntil(ctx context.Context, lastSequence uint64) error {
	return r.store(ctx, Facts{UndoneUntil: &lastSequence})
}

// HasUndoneNear reports whether undone events can explain the stream's foreign messages, since their messages look like another
// publisher's. sequence is that of the checkpoint.
func (f *Facts) HasUndoneNear(sequence uint64) bool {
	return f.UndoneUntil != nil && *f.UndoneUntil != 0 && sequence <= *f.UndoneUntil+route.TrustRun && !f.HasRegularPublisher()
}
