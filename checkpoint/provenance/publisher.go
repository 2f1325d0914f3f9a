package provenance

import (
	"cmp"
	"context"
)

// Publisher tells a stray message from a publisher that comes back. The relay forgets the former. While it remembers one, no message that is
// gone counts as an event.
type Publisher struct {
	// NewFrom is the lowest sequence of an event after which a foreign message can't be one that was seen already; 0: none was seen.
	NewFrom     uint64 `json:"new_from"`
	HasReturned bool   `json:"has_returned"`
}

// HasRegularPublisher reports whether another publisher has come back.
func (f *Facts) HasRegularPublisher() bool { return f.Publisher != nil && f.Publisher.HasReturned }

// NotePublisher records foreign messages that follow the event at the sequence after. The last event before them is at most at upTo.
func (r *Record) NotePublisher(ctx context.Context, after, upTo uint64) error {
	if r.HasRegularPublisher() {
		return nil
	}
	was := cmp.Or(r.Publisher, &Publisher{})
	r.Publisher = &Publisher{NewFrom: upTo + 1, HasReturned: was.NewFrom > 0 && after >= was.NewFrom}
	return r.store(ctx, Facts{Publisher: r.Publisher, UndoneUntil: new(uint64(0))})
}

// ForgetPublisher records an operator's word that nobody else publishes any more.
func (r *Record) ForgetPublisher(ctx context.Context) error {
	if r.Publisher == nil {
		return nil
	}
	return r.store(ctx, Facts{Publisher: &Publisher{}})
}
