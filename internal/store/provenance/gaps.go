package provenance

import (
	"maps"
	"slices"
	"time"
)

// This file turns the stored findings into one list of gaps, and decides which of them are open. It does no I/O.

// GapKind says what has happened to the events of a gap.
type GapKind string

// These kinds each have a key of their own in the facts. incidents.go has the others.
const (
	// LostMessages is for messages that an operator has given up with `adopt --stream-lost`.
	LostMessages GapKind = "lost_messages"
	// MissingMessages is for a Hole.
	MissingMessages GapKind = "missing_messages"
	// MissedRows is for rows that the slot has missed, and that no start has published from the table.
	MissedRows GapKind = "missed_rows"
	// ReturnedTable is for the pending rows of a table that has come back, and got no backfill.
	ReturnedTable GapKind = "returned_table"
	// OldKeptRows is for rows that a start with OUTBOX_AFTER_PUBLISH=keep has left out, and that a later start has asked for.
	OldKeptRows GapKind = "old_kept_rows"
	// UnreadWAL is for a SlotGap.
	UnreadWAL GapKind = "unread_wal"
	// TakenOutTable is for a table that OUTBOX_TABLE no longer names.
	TakenOutTable GapKind = "taken_out_table"
	// SkippingConsumer is for a ConsumerAhead.
	SkippingConsumer GapKind = "skipping_consumer"
)

// Closer is an operator's action that ends the report of gaps. Each one also closes the gaps of those before it.
type Closer int

const (
	// Repair is a `verify --repair` that has checked all rows, and has found no event missing.
	Repair Closer = iota
	// FullReplay is a `verify --repair` that has also sent the rows that it couldn't judge, to a stream that removes consumed messages.
	FullReplay
	// Acceptance is `verify --accept-gaps`.
	Acceptance
)

// Gap is a recorded finding that consumers may lack events, or may have wrong ones.
type Gap struct {
	Kind GapKind
	// ClosedBy is the least that closes the gap.
	ClosedBy Closer
	// First and Last are the sequences of its messages. They are 0 if the gap has none.
	First, Last uint64
	// At is when the gap was recorded or last extended, by Postgres's clock.
	At time.Time

	// The kind decides which of these has the evidence. Table is quoted for SQL.
	Table    string
	Hole     Hole
	SlotGap  SlotGap
	Consumer ConsumerAhead
	Incident Incident
}

// Gaps is a list of gaps.
type Gaps []Gap

// Of returns the gaps of these kinds.
func (gaps Gaps) Of(kinds ...GapKind) Gaps {
	return slices.DeleteFunc(slices.Clone(gaps), func(g Gap) bool { return !slices.Contains(kinds, g.Kind) })
}

// Has reports whether there is a gap of one of these kinds.
func (gaps Gaps) Has(kinds ...GapKind) bool { return len(gaps.Of(kinds...)) > 0 }

// OpenGaps returns the gaps that no operator has closed.
func (f *Facts) OpenGaps() Gaps {
	return slices.DeleteFunc(f.listGaps(), func(g Gap) bool { return !g.At.After(f.findClosingTime(g)) })
}

func (f *Facts) listGaps() (gaps Gaps) {
	for _, loss := range f.Losses {
		gaps = append(gaps, Gap{Kind: LostMessages, ClosedBy: Repair, First: loss.First, Last: loss.Last, At: loss.At})
	}
	for _, hole := range f.Holes {
		gaps = append(gaps, Gap{Kind: MissingMessages, ClosedBy: Repair, First: hole.First, Last: hole.Last, At: hole.At, Hole: hole})
	}
	gaps = append(gaps, Gap{Kind: MissedRows, ClosedBy: Repair, At: f.Missed})
	for _, name := range slices.Sorted(maps.Keys(f.Returns)) {
		gaps = append(gaps, Gap{Kind: ReturnedTable, ClosedBy: FullReplay, At: f.Returns[name], Table: name})
	}
	if f.SlotGap != nil {
		gaps = append(gaps, Gap{Kind: UnreadWAL, ClosedBy: Acceptance, At: f.SlotGap.To, SlotGap: *f.SlotGap})
	}
	for _, t := range f.Tables {
		switch {
		case !t.Keeps: // with keep, a pending row is no sign of an unpublished event
			gaps = append(gaps, Gap{Kind: TakenOutTable, ClosedBy: Acceptance, At: t.TakenOut, Table: t.Name})
		case !t.Away && t.LeftOut && t.Backfills:
			gaps = append(gaps, Gap{Kind: OldKeptRows, ClosedBy: FullReplay, At: t.Since.At, Table: t.Name})
		}
	}
	for _, c := range f.ConsumersAhead {
		gaps = append(gaps, Gap{Kind: SkippingConsumer, ClosedBy: Acceptance, First: c.First, Last: c.Last, At: c.At, Consumer: c})
	}
	for _, kind := range slices.Sorted(maps.Keys(f.Incidents)) {
		gaps = append(gaps, Gap{Kind: kind, ClosedBy: Acceptance, At: f.Incidents[kind].Last, Incident: f.Incidents[kind]})
	}
	return gaps
}

// findClosingTime returns the time up to which gaps like this one are closed.
func (f *Facts) findClosingTime(g Gap) time.Time {
	switch {
	case g.isIncident():
		return f.IncidentsAccepted
	case g.Kind == SkippingConsumer:
		return f.ConsumersAccepted
	case g.ClosedBy == Repair:
		return latest(f.Accepted.At, f.Repaired)
	case g.ClosedBy == FullReplay:
		return f.Accepted.At
	}
	return f.findLastAcceptance()
}

func (g Gap) isIncident() bool { return !g.Incident.Last.IsZero() }

// LastReplay records that a FullReplay has set Facts.Accepted, and not an Acceptance.
type LastReplay struct {
	// At is the time that it has put there, and AcceptedAt is that of the last Acceptance before it.
	At         time.Time `json:"at"`
	AcceptedAt time.Time `json:"accepted_at,omitzero"`
}

func (f *Facts) findLastAcceptance() time.Time {
	if f.Accepted.At.Equal(f.LastReplay.At) {
		return f.LastReplay.AcceptedAt
	}
	return f.Accepted.At
}

// planClosing returns the facts to store, so that the action closes the gaps of f up to a moment. An Acceptance closes an incident only as
// far as f has it, so one that the relay extends stays open.
func (f *Facts) planClosing(action Closer, until Moment) Facts {
	for _, g := range f.OpenGaps() {
		if g.ClosedBy <= action {
			until.At = latest(until.At, g.At) // the clock may have gone back
		}
	}
	switch action {
	case Repair:
		return Facts{Repaired: until.At}
	case FullReplay:
		return Facts{Accepted: until, LastReplay: LastReplay{At: until.At, AcceptedAt: f.findLastAcceptance()}}
	}
	changed := Facts{Accepted: until, ConsumersAccepted: until.At}
	for _, incident := range f.Incidents {
		changed.IncidentsAccepted = latest(changed.IncidentsAccepted, incident.Last)
	}
	return changed
}

// hasUnseenGap reports whether closing the gaps up to a time would close one that the operator hasn't seen.
func (f *Facts) hasUnseenGap(seen Gaps, until time.Time) bool {
	return slices.ContainsFunc(f.OpenGaps(), func(g Gap) bool {
		isSeen := slices.ContainsFunc(seen, func(s Gap) bool { return s.Kind == g.Kind && s.At.Equal(g.At) })
		return !isSeen && !g.isIncident() && !g.At.After(until)
	})
}

// dateNewGap returns the time under which to record a gap now. That is after each closing, even if the clock has gone back.
func (f *Facts) dateNewGap(now time.Time) time.Time {
	return latest(now, latest(f.Accepted.At, f.Repaired, f.ConsumersAccepted, f.IncidentsAccepted).Add(time.Microsecond))
}

func latest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }

// AcceptedSequence returns up to which sequence gaps are accepted. A restored stream gives some sequences again.
func (f *Facts) AcceptedSequence() uint64 {
	last := f.Accepted.Sequence
	for _, loss := range f.Losses {
		if loss.Reused && loss.At.After(f.Accepted.At) {
			last = min(last, loss.First-1)
		}
	}
	return last
}
