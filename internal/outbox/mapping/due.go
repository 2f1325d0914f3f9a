package mapping

import (
	"fmt"
	"strings"

	"outbox-relay/internal/postgres/pgtime"
)

// DueTime returns the row's due time as a timestamptz, by the rule of pgtime.IsAfter. It is null if the row has none.
func (t Table) DueTime() string {
	switch column := t.column("due_at"); {
	case !t.Has("due_at"):
		return "null::timestamptz"
	case t.isInteger("due_at"):
		return "pg_catalog.to_timestamp(" + column + " / case when " + column + " > 0 then coalesce(" + t.unitsPerSecond("due_at") + ", 1e9) end)"
	case t.typeOf("due_at") == Timestamp:
		return t.firstInZone(column)
	case t.typeOf("due_at") == "date":
		return t.firstInZone(column + "::timestamp")
	default:
		return column
	}
}

// clockChange is longer than any zone sets its clocks back.
const clockChange = "interval '3 hours'"

// inEarlierZone is inZone with the offset that the zone had before a recent change of its clocks.
func (t Table) inEarlierZone(time string) string {
	return "(" + t.inZone("("+time+" - "+clockChange+")") + " + " + clockChange + ")"
}

// firstInZone converts a timestamp by the rule of pgtime.ToFirstUTC. Postgres itself takes a time that the clocks show twice for the second.
func (t Table) firstInZone(wall string) string {
	if t.Columns.Zone == nil {
		return t.inZone(wall)
	}
	first := t.inEarlierZone(wall)
	return "case when " + t.inZone(first) + " = " + wall + " then " + first + " else " + t.inZone(wall) + " end"
}

// DueRanges returns conditions of which one holds if the row is due now. An index on the due column serves each. Just after the clocks
// have changed, one also holds for some rows that aren't due: see IsLocalTimeDue.
func (t Table) DueRanges() []string { return t.dueRangesAt("now()") }

// dueRangesAt is DueRanges for the time of an SQL expression.
func (t Table) dueRangesAt(time string) []string {
	if !t.Has("due_at") {
		return []string{"true"}
	}
	column := t.column("due_at")
	ranges := []string{column + " is null"}
	switch t.typeOf("due_at") {
	case "timestamp with time zone":
		return append(ranges, column+" <= "+time)
	case Timestamp, "date":
		return append(ranges, column+" <= greatest("+t.inZone(time)+", "+t.inEarlierZone(time)+")")
	}
	now := "floor(extract(epoch from " + time + ") * %s)::bigint"
	ranges = append(ranges, fmt.Sprintf("%s <= "+now, column, "1"))
	for _, unit := range []struct {
		from      int64
		perSecond string
	}{{pgtime.SecondsBelow, "1e3"}, {pgtime.MillisecondsBelow, "1e6"}, {pgtime.MicrosecondsBelow, "1e9"}} {
		ranges = append(ranges, fmt.Sprintf("%s between %d and "+now, column, unit.from, unit.perSecond))
	}
	return ranges
}

// IsDue returns the condition that the row is due now. It is never null.
func (t Table) IsDue() string { return t.isDueAt("now()") }

// IsDueForBackfill returns a condition that holds for each visible row that the slot would have delivered as due. It doesn't use
// now(), which is the beginning of the transaction, and so can be older than the snapshot.
func (t Table) IsDueForBackfill() string {
	return t.isDueAt(fmt.Sprintf("(pg_catalog.statement_timestamp() + interval '%d ms')", pgtime.DueMargin.Milliseconds()))
}

func (t Table) isDueAt(time string) string {
	return "((" + strings.Join(t.dueRangesAt(time), " or ") + ") and " + t.isLocalTimeDueAt(time) + ")"
}

// IsLocalTimeDue returns the condition that completes DueRanges.
func (t Table) IsLocalTimeDue() string { return t.isLocalTimeDueAt("now()") }

func (t Table) isLocalTimeDueAt(time string) string {
	if kind := t.typeOf("due_at"); t.Columns.Zone == nil || kind != Timestamp && kind != "date" {
		return "true"
	}
	return "(" + t.DueTime() + " <= " + time + ") is not false"
}
