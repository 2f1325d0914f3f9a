package ops

import (
	"context"
	"log/slog"
	"strings"
	"time"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
)

// The page shows so much of the log, whatever happens.
const (
	journalEntries = 30  // the oldest is dropped first
	journalText    = 600 // bytes of one entry, the rest is cut off
)

// Journal is a slog.Handler that keeps the last warnings and errors for the status page, and hands every
// record on. It shows what the log shows, and so no secret, but no row's values. Safe for concurrent use.
type Journal struct {
	next  slog.Handler   // the log itself
	attrs string         // what WithAttrs has added, as text
	group string         // the prefix that WithGroup gives the keys that follow, with a dot at its end
	kept  *recent[entry] // shared by all handlers that were derived from one Journal
}

// entry is a record of the log as the page shows it.
type entry struct {
	Number int64     `json:"number"` // counts up from 1 in each process; the page asks for those after the last that it has
	At     time.Time `json:"at"`     // in UTC
	Level  string    `json:"level"`  // warn or error
	Text   string    `json:"text"`   // the message, then a line for each attribute
}

// NewJournal returns a journal that has no entries and hands on to next.
func NewJournal(next slog.Handler) *Journal {
	kept := &recent[entry]{limit: journalEntries, number: func(e entry) int64 { return e.Number }}
	return &Journal{next: next, kept: kept}
}

// Enabled implements slog.Handler. Warnings and errors are kept even where the log's level leaves them out.
func (j *Journal) Enabled(ctx context.Context, level slog.Level) bool {
	return level >= slog.LevelWarn || j.next.Enabled(ctx, level)
}

// Handle implements slog.Handler.
func (j *Journal) Handle(ctx context.Context, r slog.Record) error {
	// The page lists parked events from Postgres. Here, many of them would displace the other warnings.
	if r.Level >= slog.LevelWarn && r.Message != fault.ParkedLogMessage {
		j.keep(r)
	}
	if !j.next.Enabled(ctx, r.Level) {
		return nil
	}
	return j.next.Handle(ctx, r)
}

// keep adds the record to the entries.
func (j *Journal) keep(r slog.Record) {
	var text strings.Builder
	text.WriteString(r.Message + j.attrs)
	r.Attrs(func(a slog.Attr) bool {
		text.WriteString(written(j.group, a))
		return true
	})
	j.kept.add(func(number int64) entry {
		return entry{Number: number, At: r.Time.UTC(), Level: strings.ToLower(r.Level.String()), Text: short(text.String())}
	})
}

// written is an attribute as the page shows it: on a line of its own. A group becomes a prefix of its
// attributes' keys.
func written(group string, a slog.Attr) string {
	value := a.Value.Resolve()
	if value.Kind() != slog.KindGroup {
		return "\n" + group + a.Key + ": " + quote.HideValues(value.String())
	}
	var text strings.Builder
	for _, inner := range value.Group() {
		text.WriteString(written(group+a.Key+".", inner))
	}
	return text.String()
}

// short cuts text to journalText bytes, not within a character. What is no UTF-8 is replaced, since JSON
// can't carry it.
func short(text string) string {
	text = strings.ToValidUTF8(text, "\ufffd")
	if len(text) <= journalText {
		return text
	}
	return strings.ToValidUTF8(text[:journalText], "") + "…"
}

// WithAttrs implements slog.Handler.
func (j *Journal) WithAttrs(attrs []slog.Attr) slog.Handler {
	with := *j
	with.next = j.next.WithAttrs(attrs)
	for _, a := range attrs {
		with.attrs += written(j.group, a)
	}
	return &with
}

// WithGroup implements slog.Handler.
func (j *Journal) WithGroup(name string) slog.Handler {
	with := *j
	with.next = j.next.WithGroup(name)
	if name != "" {
		with.group += name + "."
	}
	return &with
}
