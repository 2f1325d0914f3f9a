package ops

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"time"

	"outbox-relay/internal/base/invocation"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/base/repeat"
	"outbox-relay/internal/fault"
)

// Limits on the log entries that are kept for the status page.
const (
	journalEntries = 30  // the oldest is dropped first
	journalText    = 600 // bytes of one entry, the rest is cut off
)

// Journal is a slog.Handler that keeps the last warnings and errors for the status page, and hands every
// record on. It shows what the log shows, and so no secret; a row's values need the token. Safe for concurrent use.
type Journal struct {
	next  slog.Handler   // the log itself
	attrs attrLines      // those that WithAttrs has added
	group string         // the prefix that WithGroup gives the keys that follow, with a dot at its end
	kept  *recent[entry] // shared by all handlers that were derived from one Journal
}

// entry is a record of the log as the page shows it.
type entry struct {
	Number int64     `json:"number"` // counts up from 1 in each process; the page asks for those after the last that it has
	At     time.Time `json:"at"`     // in UTC
	Level  string    `json:"level"`  // warn or error
	Text   string    `json:"text"`   // the message, then a line for each attribute
	// Count is how many equal records the entry stands for. It has the number, time and text of the latest.
	Count int `json:"count"`
	// First is the number of the first of them. The page replaces an earlier entry with the same First.
	First int64 `json:"first"`
	// Ended is true if the cause is over. Text then has no remedy.
	Ended bool `json:"ended"`

	whileLasting, afterEnd entryText
	episode                *repeat.Episode
	key                    string // the same for equal records
}

// entryText is a text for readers without the token, and for those with it.
type entryText struct{ public, withValues string }

func newEntryText(message string, lines attrLines) entryText {
	return entryText{public: short(message + lines.public), withValues: short(message + lines.withValues)}
}

// mergeEntries counts an earlier entry into a new one if they are equal.
func mergeEntries(earlier entry, latest *entry) bool {
	if earlier.key != latest.key {
		return false
	}
	latest.Count += earlier.Count
	latest.First = earlier.First
	return true
}

// NewJournal returns a journal that has no entries and hands on to next.
func NewJournal(next slog.Handler) *Journal {
	kept := &recent[entry]{limit: journalEntries, number: func(e entry) int64 { return e.Number }, merge: mergeEntries}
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
		j.keep(r, repeat.EpisodeOf(ctx))
	}
	if !j.next.Enabled(ctx, r.Level) {
		return nil
	}
	return j.next.Handle(ctx, r)
}

// keep adds the record to the entries.
func (j *Journal) keep(r slog.Record, episode *repeat.Episode) {
	level := strings.ToLower(r.Level.String())
	attrs := slices.Collect(r.Attrs)
	lines := j.attrs
	lines.add(j.group, attrs)
	linesAfterEnd := j.attrs
	linesAfterEnd.add(j.group, dropRemedies(attrs))
	j.kept.add(func(number int64) entry {
		return entry{Number: number, At: r.Time.UTC(), Level: level, Count: 1, First: number, key: short(level + r.Message + lines.constant),
			whileLasting: newEntryText(r.Message, lines), afterEnd: newEntryText(r.Message, linesAfterEnd), episode: episode}
	})
}

// dropRemedies leaves out the attribute "remedy", and the remedy at the end of an error.
func dropRemedies(attrs []slog.Attr) (rest []slog.Attr) {
	for _, a := range attrs {
		if err, isError := a.Value.Any().(error); isError && fault.Of(err).Remedy != "" {
			a.Value = slog.StringValue(strings.Replace(err.Error(), ": "+fault.Of(err).PrintableRemedy(), "", 1))
		}
		if a.Key != "remedy" {
			rest = append(rest, a)
		}
	}
	return rest
}

// listAfter returns the entries with a higher number.
func (j *Journal) listAfter(number int64, hidesValues bool) []entry {
	entries := j.kept.after(number)
	for i := range entries {
		e := &entries[i]
		e.Ended = e.episode.HasEnded()
		text := e.whileLasting
		if e.Ended {
			text = e.afterEnd
		}
		e.Text = text.withValues
		if hidesValues {
			e.Text = text.public
		}
	}
	return entries
}

// listEnded returns the numbers of the entries whose cause is over. The result is never nil.
func (j *Journal) listEnded() []int64 {
	numbers := []int64{}
	for _, e := range j.kept.after(0) {
		if e.episode.HasEnded() {
			numbers = append(numbers, e.Number)
		}
	}
	return numbers
}

// attrLines has attributes as text, each on a line of its own.
type attrLines struct {
	withValues string
	// public has no values of rows.
	public string
	// constant is public without the counts and durations, which grow while one cause lasts.
	constant string
}

// add appends attributes. A group becomes a prefix of its attributes' keys.
func (l *attrLines) add(prefix string, attrs []slog.Attr) {
	for _, a := range attrs {
		a.Value = a.Value.Resolve()
		if a.Value.Kind() == slog.KindGroup {
			l.add(prefix+a.Key+".", a.Value.Group())
			continue
		}
		if repeat.IsPollCount(a) {
			continue
		}
		label := "\n" + prefix + a.Key + ": "
		value := invocation.AddEnvFilesToAttr(a).Value.String()
		public := label + quote.HideValues(value)
		l.withValues += label + value
		l.public += public
		if a.Key != "count" && a.Value.Kind() != slog.KindDuration {
			l.constant += public
		}
	}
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
	with.attrs.add(j.group, attrs)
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
