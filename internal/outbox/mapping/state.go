package mapping

import (
	"strings"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// HasMarker reports whether a row can show that it is published.
func (t Table) HasMarker() bool { return t.Has("status") || t.Has("published_at") }

// Marker returns the state that the row itself shows: pending, published, failed, ignored, or an unknown status. It compares
// text, so the status column can have any type. Package binding applies the same rule to a row in WAL.
func (t Table) Marker() string {
	switch {
	case !t.Columns.AsIs:
		return "e.status"
	case t.Has("status"):
		value := "pg_catalog.rtrim(" + t.column("status") + "::text)"
		lists := t.Columns.Statuses
		// The quotes keep an unknown status apart from the names of the states.
		return "case " + value + mapValues(lists.Pending, "pending") + mapValues(lists.Published, "published") + mapValues(lists.Failed, "failed") +
			mapValues(lists.Ignored, "ignored") + " else coalesce('''' || " + value + " || '''', 'pending') end"
	case t.Has("published_at"):
		return "case when " + t.HasPublicationTime() + " then 'published' else 'pending' end"
	}
	return "'pending'::text"
}

func mapValues(values []string, state string) string {
	var sql strings.Builder
	for _, value := range values {
		sql.WriteString(" when " + quote.Literal(value) + " then '" + state + "'")
	}
	return sql.String()
}

// HasPublicationTime returns the condition that the marker's time, which the table must have, is set.
func (t Table) HasPublicationTime() string {
	return IsTimeSet(t.column("published_at"), t.isInteger("published_at"))
}

// IsTimeSet returns the rule of pgtime.IsSet as a condition.
func IsTimeSet(column string, isInteger bool) string {
	if isInteger {
		return column + " > 0"
	}
	return "(" + column + " >= '1971-01-01' and " + column + " < '9999-01-01')"
}

// State is Marker, corrected by the failure that the relay has recorded for the row.
func (t Table) State() string {
	if t.Failures == "" {
		return t.Marker()
	}
	corrected := "'pending'"
	if t.ReadOnly { // a retry can't reset the marker
		corrected += ", 'failed'"
	}
	status := t.failure("status")
	switch {
	case !t.Columns.FollowsRows:
	case !t.HidesFailures(): // a row that was marked as failed, and is pending again, is an event again
		return t.Marker()
	default: // and so is a row that has changed
		status = "(select f.status from " + t.ownFailures() + " and f.id = " + t.ID() + ` collate "default" and ` + t.HasVersion("f.version") + ")"
		status = "case when " + t.HasHiddenFailures() + " then " + status + " end" // saves a lookup for each row
	}
	return "coalesce(case when " + t.Marker() + " in (" + corrected + ") then " + status + " end, " + t.Marker() + ")"
}

// HasHiddenFailures returns the condition that a failure is recorded which its row's marker can't show.
func (t Table) HasHiddenFailures() string {
	if t.Failures == "" || !t.HidesFailures() {
		return "false"
	}
	return "exists (select from " + t.ownFailures() + ")"
}

// Attempts returns how often the row was retried.
func (t Table) Attempts() string { return "coalesce(" + t.failure("retried_attempts") + ", 0)" }

// AttemptsOfMany is Attempts for a statement that reads many rows, of which few have ever failed.
func (t Table) AttemptsOfMany() string {
	if !t.Columns.AsIs || t.Failures == "" {
		return t.Attempts()
	}
	mayHaveFailed := postgres.MayBeAmong(t.ID()+` collate "default"`, "select f.id from "+t.ownFailures())
	return "case when " + mayHaveFailed + " then " + t.Attempts() + " else 0 end"
}

// LastReason returns why the row last failed. It is empty if the row never did.
func (t Table) LastReason() string {
	return "coalesce(" + t.failure("failed_reasons[cardinality(failed_reasons)]") + ", '')"
}

// IsFollower returns the condition that the row is parked only because an earlier event of its aggregate is.
func (t Table) IsFollower() string {
	return "(" + t.State() + " = 'failed' and " + fault.ParkedAsFollower.Matches(t.LastReason()) + ") is true"
}

// failure returns a column of the row's failure.
func (t Table) failure(column string) string {
	switch {
	case !t.Columns.AsIs:
		return "e." + column
	case t.Failures == "":
		return "null"
	}
	return "(select f." + column + " from " + t.ownFailures() + " and f.id = " + t.ID() + ` collate "default")`
}

func (t Table) regclass() string { return quote.Literal(t.Name) + "::pg_catalog.regclass" }

// ownFailures returns a FROM item f and a condition for the failures of this table.
func (t Table) ownFailures() string { return t.Failures + " f where f.outbox = " + t.regclass() }

// WithFailures returns a FROM list that has each row e with its failure f. An index finds them by f.failed_at, which
// is null if the row never failed.
func (t Table) WithFailures() string {
	if !t.Columns.AsIs {
		return t.Name + " e, lateral (select " + t.ID() + " as id, e.failed_at, e.failed_attempts, e.retried_attempts) f"
	}
	parked := t.ownFailures() + " and f.status = 'failed'"
	key := t.ToKey("f.id")
	columns := t.WholeRow()
	if t.Unindexed { // Find reads from a subquery that has them
		columns = "*"
	}
	return "(select * from " + parked + ") f, lateral (" + t.Find(columns, key, "array(select "+key+" from "+parked+")") + " offset 0) e"
}
