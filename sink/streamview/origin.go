package streamview

import "strings"

// Origin describes the events of one outbox. The zero value stands for all outboxes.
type Origin struct {
	// ID is their header Outbox-Origin-Id. Servers that come from one image give it to all outboxes with the same slot name.
	ID string
	// Source is their ce-source, with the placeholder {database}. Database is its value. Both may be empty.
	Source   string
	Database string
}

// namesOtherDatabase reports whether a source is the outbox's, except for the database. Any other difference proves nothing, since
// OUTBOX_SOURCE may have changed.
func (o Origin) namesOtherDatabase(source string) bool {
	before, after, hasDatabase := strings.Cut(o.Source, "{database}")
	rest, hasPrefix := strings.CutPrefix(source, before)
	database, hasSuffix := strings.CutSuffix(rest, after)
	return source != "" && hasDatabase && hasPrefix && hasSuffix && database != o.Database
}

// OfOrigin returns a reader whose searches find only the events of one outbox, since those that share a stream can have equal ids.
func (s *Stream) OfOrigin(origin Origin) *Stream {
	filtered := *s
	filtered.origin = origin
	return &filtered
}

// IsSought reports whether the message has the origin of OfOrigin.
func (s *Stream) IsSought(m *Message) bool {
	o := s.origin
	return o.ID == "" || m.Header.Get("Outbox-Origin-Id") == o.ID && !o.namesOtherDatabase(m.Header.Get("ce-source"))
}
