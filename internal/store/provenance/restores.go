package provenance

import "context"

// Adopted keeps what the adopt command has found before it replaced the checkpoint, so that a second adopt gives the same advice.
type Adopted struct {
	// HasRun is false once a relay has started.
	HasRun bool `json:"run,omitempty"`
	// MayBeSetBack is true if the database may have lacked published events.
	MayBeSetBack bool `json:"set_back,omitempty"`
	// HighestIDs has the highest integer id among the messages, by the table's name.
	HighestIDs map[string]int64 `json:"highest_ids,omitempty"`
	// HasUnreadMessages is true if consumers may have seen higher ids, in messages that adopt couldn't read.
	HasUnreadMessages bool `json:"unread,omitempty"`
}

// FindAdopted returns Facts.Adopted, or the zero value.
func (f *Facts) FindAdopted() Adopted {
	if f.Adopted == nil {
		return Adopted{}
	}
	return *f.Adopted
}

// NoteAdopted replaces Facts.Adopted. The zero value clears it.
func (r *Record) NoteAdopted(ctx context.Context, adopted Adopted) error {
	if !adopted.HasRun && !r.FindAdopted().HasRun {
		return nil
	}
	return r.store(ctx, Facts{Adopted: &adopted})
}

// NoteRestoreExplains sets Facts.RestoreExplains.
func (r *Record) NoteRestoreExplains(ctx context.Context, lastSequence uint64) error {
	return r.store(ctx, Facts{RestoreExplains: lastSequence})
}
