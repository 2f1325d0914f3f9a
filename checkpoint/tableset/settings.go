package tableset

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strconv"
	"strings"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/binding"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres/pgtime"
)

// This file compares today's settings with those of earlier relays. It is pure. The recorded settings never take the place of
// today's: their columns may have been dropped.

// settings has the variables that define an event.
type settings struct {
	// Message is a digest of the variables that make a row's message and version, or mixedMessages.
	Message  string `json:"message"`
	IDColumn string `json:"id_column"`
	States   States `json:"states"`
}

// mixedMessages replaces the digest while the unrecorded messages in the stream may have been made with different settings.
const mixedMessages = "mixed"

// States has the variables that decide whether a row is still to be published.
type States struct {
	Marker Marker `json:"marker"`
	// Keeps is true if published rows stay pending.
	Keeps bool   `json:"keeps,omitempty"`
	DueAt string `json:"due_at,omitempty"`
	// Zone is that of the due column. It is empty if there is no such column.
	Zone string `json:"zone,omitempty"`
}

// Marker says how a row shows its state. Its lists are sorted.
type Marker struct {
	Status string `json:"status,omitempty"`
	// PublishedAt is set only without a status column, since it decides nothing next to one.
	PublishedAt string   `json:"published_at,omitempty"`
	Pending     []string `json:"pending,omitempty"`
	Published   []string `json:"published,omitempty"`
	// Withheld has the values of failed and ignored rows.
	Withheld []string `json:"withheld,omitempty"`
}

func settingsOf(t outbox.Table) settings {
	c := t.Columns
	states := States{Marker: markerOf(c), Keeps: t.Mode == outbox.Keep, DueAt: c.DueAt}
	if c.DueAt != "" {
		states.Zone = pgtime.ZoneName(c.Zone)
	}
	return settings{Message: digestMessage(c), IDColumn: c.Name("id"), States: states}
}

func markerOf(c event.Columns) Marker {
	switch {
	case !c.AsIs:
		return Marker{Status: "status", Pending: []string{"pending"}, Published: []string{"published"}, Withheld: []string{"failed"}}
	case c.Name("status") == "":
		return Marker{PublishedAt: c.Name("published_at")}
	}
	values := c.Statuses
	return Marker{
		Status:    c.Name("status"),
		Pending:   slices.Sorted(slices.Values(values.Pending)),
		Published: slices.Sorted(slices.Values(values.Published)),
		Withheld:  slices.Sorted(slices.Values(slices.Concat(values.Failed, values.Ignored))),
	}
}

// digestMessage covers the inputs of a payload, of a creation time and of a rowversion.Digest. It is stored, so a release that
// computes another value would take an upgrade for a change of settings.
func digestMessage(c event.Columns) string {
	parts := []string{pgtime.ZoneName(c.Zone)}
	bound := binding.New(c, &event.Event{})
	for _, field := range bound.Fields {
		if binding.IsVersioned(field) {
			parts = append(parts, field.Usual, field.Name, c.PayloadNames[field.Name])
		}
	}
	for _, constant := range bound.Constants {
		parts = append(parts, constant.Name, string(constant.Value), strconv.FormatBool(constant.IsNumber), strconv.Itoa(constant.After))
	}
	return digest(parts)
}

// digest identifies the states for a consent, which holds only for them.
func (s States) digest() string {
	m := s.Marker
	separator := []string{""}
	return digest(slices.Concat([]string{m.Status, m.PublishedAt, strconv.FormatBool(s.Keeps), s.DueAt, s.Zone},
		m.Pending, separator, m.Published, separator, m.Withheld))
}

func digest(parts []string) string {
	sum := sha256.Sum256([]byte(strings.Join(parts, "\x00")))
	return hex.EncodeToString(sum[:8])
}

// Column returns the column that decides, or an empty string if there is no marker.
func (m Marker) Column() string { return cmp.Or(m.Status, m.PublishedAt) }

func (m Marker) hasSameColumn(other Marker) bool {
	return m.Status == other.Status && m.PublishedAt == other.PublishedAt
}

// revives reports whether a row that is published, failed or ignored by the earlier marker can be pending by this one.
func (m Marker) revives(earlier Marker) bool {
	if !m.hasSameColumn(earlier) {
		return earlier.Column() != ""
	}
	return slices.ContainsFunc(slices.Concat(earlier.Published, earlier.Withheld), func(value string) bool { return slices.Contains(m.Pending, value) })
}

// Change says how a session's settings differ from those with which the messages after the checkpoint were made.
type Change struct {
	// Messages is true if the same row gives another payload, creation time or version.
	Messages bool
	// Events is true if other inserts count as events.
	Events bool
	// IDs is true if another column has the ids.
	IDs bool
}

func compareSettings(was, now settings) Change {
	before := was.States.Marker
	after := now.States.Marker
	return Change{
		Messages: was.Message != now.Message,
		Events:   !after.hasSameColumn(before) || !slices.Equal(after.Pending, before.Pending),
		IDs:      was.IDColumn != now.IDColumn,
	}
}

// Former describes earlier settings under which rows were published or scheduled that can look pending and due today.
type Former struct {
	// Lost has only the states that have changed.
	Lost States `json:"lost"`
	// Until is when the last relay with these settings last wrote the checkpoint.
	Until provenance.Moment `json:"until"`
	// Database identifies the database in which the transaction id of Until holds.
	Database string `json:"database"`
}

// findLostStates returns the part of the earlier states that today's can't show. isLost is false if there is none.
//
// A relay that keeps its rows asks no marker whether a row was published, and makes no backfill unasked. When it is followed
// by another, all older rows are in doubt anyway.
func findLostStates(was, now States) (lost States, isLost bool) {
	if now.Keeps {
		return States{}, false
	}
	lost.Keeps = was.Keeps
	if !was.Keeps && now.Marker.revives(was.Marker) {
		lost.Marker = was.Marker
	}
	if was.DueAt != now.DueAt || was.Zone != now.Zone {
		lost.DueAt = was.DueAt
		lost.Zone = was.Zone
	}
	return lost, lost.Keeps || lost.Marker.Column() != "" || lost.DueAt != ""
}

// history is the part of the checkpoint's facts that is about settings.
type history struct {
	Last *lastSession `json:"settings"`
	// Formers are earlier settings whose rows are still in the table.
	Formers []Former `json:"former_settings"`
	// Consent is the digest of the states with which an operator lets the rows of all former settings be published.
	Consent string `json:"consent"`
}

// lastSession has the settings of the last session that has begun to publish.
type lastSession struct {
	Settings settings `json:"variables"`
	// BackfillOnly has the OIDs of the tables to which its backfill was limited, or is nil.
	BackfillOnly []uint32 `json:"backfill_only,omitempty"`
	// Source is its OUTBOX_SOURCE. Releases up to 1.2.0 record none.
	Source string `json:"source,omitempty"`
}

// findChange returns no change if there is no record.
func (h history) findChange(now settings) Change {
	if h.Last == nil {
		return Change{}
	}
	return compareSettings(h.Last.Settings, now)
}

// listFormers returns the settings whose rows a start with these states must not publish unasked. ended has the time and the
// database for those of the last session, which come last if they are among them.
func (h history) listFormers(now States, ended Former) (formers []Former, isNew bool) {
	if h.Consent == now.digest() {
		return nil, false
	}
	if h.Last != nil {
		ended.Lost, isNew = findLostStates(h.Last.Settings.States, now)
	}
	if !isNew {
		return h.Formers, false
	}
	formers = slices.DeleteFunc(slices.Clone(h.Formers), func(f Former) bool { return f.Lost.digest() == ended.Lost.digest() })
	return append(formers, ended), true
}
