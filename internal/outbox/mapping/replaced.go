package mapping

import "outbox-relay/internal/fault"

// HidesFailures reports whether a parked row looks like any other to the application, whose cleanup may then delete it.
func (t Table) HidesFailures() bool { return t.Failures != "" && t.Assignments("failed") == nil }

// IsReplacement returns the condition that the row is pending, and that the failure with its id is that of an earlier row. An
// operator may have corrected a parked row, so a write after the failure is no proof. In addition, the row must have been
// created after the failure, or its table truncated. In doubt, the row stays parked, which status reports.
func (t Table) IsReplacement() string {
	if t.Failures == "" || t.Columns.FollowsRows { // State shows whether a failure has lapsed
		return "false"
	}
	isNewer := t.Time("created_at") + " > f.failed_at"
	if !t.NoSystemColumns {
		isNewer = "pg_catalog.age(e.xmin) < pg_catalog.age(f.xmin) and (" + isNewer + " or " + t.wasTruncatedAfter("f.xmin") + ")"
	}
	return "(" + t.Marker() + " = 'pending' and exists (select from " + t.ownFailures() + " and f.id = " + t.ID() + ` collate "default" and f.status = 'failed'
		and not ` + fault.ParkedByHand.Matches("f.failed_reasons[cardinality(f.failed_reasons)]") + " and " + isNewer + " offset 0))"
}
