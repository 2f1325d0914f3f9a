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
		return t.inZone(column)
	case t.typeOf("due_at") == "date":
		return t.inZone(column + "::timestamp")
	default:
		return column
	}
}

// DueRanges returns conditions of which one holds if the row is due now. An index on the due column serves each. In the hour before clocks
// go back, one also holds for some rows that aren't due: see IsLocalTimeDue.
func (t Table) DueRanges() []string {
	if !t.Has("due_at") {
		return []string{"true"}
	}
	column := t.column("due_at")
	ranges := []string{column + " is null"}
	switch t.typeOf("due_at") {
	case "timestamp with time zone":
		return append(ranges, column+" <= now()")
	case Timestamp, "date":
		return append(ranges, column+" <= "+t.inZone("now()"))
	}
	const now = "floor(extract(epoch from now()) * %s)::bigint"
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
func (t Table) IsDue() string {
	return "((" + strings.Join(t.DueRanges(), " or ") + ") and " + t.IsLocalTimeDue() + ")"
}

// IsLocalTimeDue returns the condition that completes DueRanges: a time that the clocks show twice is due at the second time.
func (t Table) IsLocalTimeDue() string {
	if !t.isLocal("due_at") {
		return "true"
	}
	return "(" + t.DueTime() + " <= now()) is not false"
}
