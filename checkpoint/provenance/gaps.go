package provenance

import (
	"maps"
	"slices"
	"time"
)

// This file turns the stored findings into one list of gaps, and decides which of them are open. It does no I/O.

// GapKind says what has happened to the events of a gap.
type GapKind string

// Each of these kinds is stored under its own JSON key. The kinds in incidents.go share the key "incidents".
const (
	// LostMessages means that the stream has lost messages, and that an operator has confirmed this with `adopt --stream-lost`.
	LostMessages GapKind = "lost_messages"
	// MissingMessages means that the relay has found acknowledged messages missing from the stream, as after a power cut.
	MissingMessages GapKind = "missing_messages"
	// MissedRows means that the slot didn't deliver some rows, and that no backfill has published them.
	MissedRows GapKind = "missed_rows"
	// ReturnedTable means that a table was added to OUTBOX_TABLE again, or became usable again, and its pending rows weren't published.
	ReturnedTable GapKind = "returned_table"
	// OldKeptRows means that OUTBOX_BACKFILL was changed from false to true, but that no backfill is possible. With
	// OUTBOX_AFTER_PUBLISH=keep, the relay can't tell the skipped rows from published ones.
	OldKeptRows GapKind = "old_kept_rows"
	// UnreadWAL means that the slot was replaced or advanced, so that some WAL was never read. Events that had no row, and existed only in
	// that WAL, are lost.
	UnreadWAL GapKind = "unread_wal"
	// TakenOutTable means that a table was removed from OUTBOX_TABLE, so that its pending rows aren't published.
	TakenOutTable GapKind = "taken_out_table"
	// SkippingConsumer means that a consumer's position is beyond the end of its stream, so it will skip new events.
	SkippingConsumer GapKind = "skipping_consumer"
)

// Resolution is a way in which an operator closes gaps. The values are in order of strength: each also closes the gaps that the weaker
// ones close.
type Resolution int

const (
	// Repair is a run of `verify --repair` that has checked all rows, and has left no event missing.
	Repair Resolution = iota
	// FullReplay is a run of `verify --repair --all` on a work queue or interest stream. Consumed messages can't be checked there, so it
	// resends all rows that it is unsure about.
	FullReplay
	// Acceptance is a run of `verify --accept-gaps`, with which the operator accepts the loss.
	Acceptance
)

// Gap is a recorded finding that consumers may lack events, or may have wrong ones.
type Gap struct {
	Kind GapKind
	// Needs says what an operator must at least do to close this gap.
	Needs Resolution
	// First and Last are the stream sequences of the affected messages. They are 0 if the gap isn't about particular messages.
	First, Last uint64
	// At is when the gap was recorded or last extended, by Postgres's clock.
	At time.Time

	// Each kind of gap uses at most one of the following fields for its details. A table's name is quoted for SQL.
	Table    string
	Hole     Hole
	SlotGap  SlotGap
	Consumer ConsumerAhead
	Incident Incident
}

// Gaps is a list of gaps that can be filtered by kind.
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
		gaps = append(gaps, Gap{Kind: LostMessages, Needs: Repair, First: loss.First, Last: loss.Last, At: loss.At})
	}
	for _, hole := range f.Holes {
		gaps = append(gaps, Gap{Kind: MissingMessages, Needs: Repair, First: hole.First, Last: hole.Last, At: hole.At, Hole: hole})
	}
	gaps = append(gaps, Gap{Kind: MissedRows, Needs: Repair, At: f.Missed})
	for _, name := range slices.Sorted(maps.Keys(f.Returns)) {
		gaps = append(gaps, Gap{Kind: ReturnedTable, Needs: FullReplay, At: f.Returns[name], Table: name})
	}
	if f.SlotGap != nil {
		gaps = append(gaps, Gap{Kind: UnreadWAL, Needs: Acceptance, At: f.SlotGap.To, SlotGap: *f.SlotGap})
	}
	for _, t := range f.Tables {
		switch {
		case !t.Keeps: // with keep, a pending row is no sign of an unpublished event
			gaps = append(gaps, Gap{Kind: TakenOutTable, Needs: Acceptance, At: t.TakenOut, Table: t.Name})
		case !t.Away && t.LeftOut && t.Backfills:
			gaps = append(gaps, Gap{Kind: OldKeptRows, Needs: FullReplay, At: t.Since.At, Table: t.Name})
		}
	}
	for _, c := range f.ConsumersAhead {
		gaps = append(gaps, Gap{Kind: SkippingConsumer, Needs: Acceptance, First: c.First, Last: c.Last, At: c.At, Consumer: c})
	}
	for _, kind := range slices.Sorted(maps.Keys(f.Incidents)) {
		gaps = append(gaps, Gap{Kind: kind, Needs: Acceptance, At: f.Incidents[kind].Last, Incident: f.Incidents[kind]})
	}
	return gaps
}

// findClosingTime returns when an operator last closed gaps of this kind. Only newer gaps are open.
func (f *Facts) findClosingTime(g Gap) time.Time {
	switch {
	case g.isIncident():
		return f.IncidentsAccepted
	case g.Kind == SkippingConsumer:
		return f.ConsumersAccepted
	case g.Needs == Repair:
		return latest(f.Accepted.At, f.Repaired)
	case g.Needs == FullReplay:
		return f.Accepted.At
	}
	return f.findLastAcceptance()
}

func (g Gap) isIncident() bool { return !g.Incident.Last.IsZero() }

// LastReplay is written by `verify --repair --all`. That command and `verify --accept-gaps` both set Facts.Accepted, and this record shows
// which of them did so last.
type LastReplay struct {
	// At is when the replay ran. AcceptedAt is when `verify --accept-gaps` had last run before that.
	At         time.Time `json:"at"`
	AcceptedAt time.Time `json:"accepted_at,omitzero"`
}

func (f *Facts) findLastAcceptance() time.Time {
	if f.Accepted.At.Equal(f.LastReplay.At) {
		return f.LastReplay.AcceptedAt
	}
	return f.Accepted.At
}

// planClosing returns the facts that must be stored to close the gaps up to the given moment. An incident is closed only up to its last
// known occurrence. If it happens again, it is open again.
func (f *Facts) planClosing(action Resolution, until Moment) Facts {
	for _, g := range f.OpenGaps() {
		if g.Needs <= action {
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

// hasUnseenGap reports whether closing all gaps up to the given time would close a gap that the operator has never seen. The argument
// "seen" lists the gaps that were shown to the operator.
func (f *Facts) hasUnseenGap(seen Gaps, until time.Time) bool {
	return slices.ContainsFunc(f.OpenGaps(), func(g Gap) bool {
		isSeen := slices.ContainsFunc(seen, func(s Gap) bool { return s.Kind == g.Kind && s.At.Equal(g.At) })
		return !isSeen && !g.isIncident() && !g.At.After(until)
	})
}

// chooseGapTime returns the timestamp for a new gap. A gap counts as closed if it is older than the last repair or acceptance. So the
// result is later than those, even if the server's clock was set back.
func (f *Facts) chooseGapTime(now time.Time) time.Time {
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
