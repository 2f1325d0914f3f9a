package inspect

import (
	"cmp"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/pgtime"
)

// This file describes the kinds of rows that look pending and due only because the settings have changed. It is pure.

// formerKind describes one kind of such rows in one table.
type formerKind struct {
	// condition selects them among the pending rows e.
	condition string
	// what says what they are, and restore how to get the earlier settings back.
	what, restore string
	// fix says how to make the new settings fit them. statement does that, and may be empty.
	fix, statement string
}

// listFormerKinds returns the kinds of rows that the former settings may have left in a table. Only the first of several
// tables can have been a relay's with OUTBOX_AFTER_PUBLISH=keep.
func listFormerKinds(t outbox.Table, former tableset.Former) (kinds []formerKind) {
	m := t.Mapping()
	switch column := former.Lost.Marker.Column(); {
	case former.Lost.Keeps && provenance.Prefix(t) == "":
		kinds = listOlderKinds(m, former, "the time of OUTBOX_AFTER_PUBLISH=keep", "restore OUTBOX_AFTER_PUBLISH=keep")
	case column == "":
	case !t.Layout.Columns[column]:
		kinds = listOlderKinds(m, former, "the time of the marker "+postgres.Quote(column)+", which is gone", "")
	default:
		kinds = listMarkedKinds(m, former)
	}
	if t.Layout.Columns[former.Lost.DueAt] {
		kinds = append(kinds, describeScheduledKind(m, former))
	}
	return kinds
}

// mapFormer returns the mapping with the former marker and due column. Failed rows count as ignored.
func mapFormer(m mapping.Table, former tableset.Former) mapping.Table {
	marker := former.Lost.Marker
	zone, _ := pgtime.LoadZone(cmp.Or(former.Lost.Zone, "UTC")) // an earlier start has accepted it
	m.Columns = event.Columns{AsIs: true, DueAt: former.Lost.DueAt, Zone: zone,
		Names:    map[string]string{"status": marker.Status, "published_at": marker.PublishedAt},
		Statuses: event.Statuses{Pending: marker.Pending, Published: marker.Published, Ignored: marker.Withheld}}
	return m
}

// listMarkedKinds is for a former marker whose column is still there. Failed and ignored rows get no statement, since they were
// never published.
func listMarkedKinds(m mapping.Table, former tableset.Former) []formerKind {
	const restore = "restore the former OUTBOX_COLUMN_STATUS, OUTBOX_COLUMN_PUBLISHED_AT and OUTBOX_STATUS_ variables"
	state := mapFormer(m, former).Marker()
	byMarker := " by the former marker " + postgres.Quote(former.Lost.Marker.Column())
	isPublished := state + " = 'published'"
	kinds := []formerKind{{condition: isPublished, what: "are published" + byMarker, restore: restore,
		fix: "give the published ones the new marker while no relay with the former one runs:", statement: markPending(m, isPublished)}}
	if len(former.Lost.Marker.Withheld) > 0 {
		kinds = append(kinds, formerKind{condition: state + " = 'ignored'", what: "are failed or ignored" + byMarker, restore: restore,
			fix: "give the failed and ignored ones such a status of the new marker, or move them out of the table"})
	}
	return kinds
}

func describeScheduledKind(m mapping.Table, former tableset.Former) formerKind {
	kind := formerKind{condition: "not " + mapFormer(m, former).IsDue() + " and " + m.IsDue(),
		what:    "are scheduled for later by " + postgres.Quote(former.Lost.DueAt) + " in the zone " + former.Lost.Zone,
		restore: "restore the former OUTBOX_COLUMN_DUE_AT and OUTBOX_TIME_ZONE",
		fix:     "mark or delete the scheduled ones that are not to be published"}
	switch {
	case !m.Columns.FollowsRows:
		kind.restore += ", with OUTBOX_FOLLOW=rows and OUTBOX_PUBLISH_PENDING=true"
	case m.Columns.DueAt != "" && m.Columns.DueAt != former.Lost.DueAt:
		kind.fix = "copy the times of the scheduled ones to " + postgres.Quote(m.Columns.DueAt)
	}
	return kind
}

// listOlderKinds is for settings that have left no trace in the rows, so that only their age tells them apart. The last of
// them may not have been published. Marking such a row would cancel its event with OUTBOX_FOLLOW=rows, so no statement is offered then.
func listOlderKinds(m mapping.Table, former tableset.Former, era, restore string) []formerKind {
	older := formerKind{what: "are from " + era + ", and may have been published", restore: restore, fix: "mark those that were published"}
	isCreatedEarlier := "false"
	if m.Has("created_at") {
		isCreatedEarlier = "(" + m.Time("created_at") + " > " + postgres.TimeLiteral(former.Until.At) + ") is not true"
	}
	var others []formerKind
	isOlder := "true"
	switch {
	case former.Until.XID != 0 && !m.NoSystemColumns:
		isOlder = mapping.HasXminBefore(uint32(former.Until.XID))
		others = []formerKind{{what: "were written later, but may be from " + era, restore: restore,
			fix:       "mark those of the later ones that were published",
			condition: "not (" + isOlder + ") and (" + isCreatedEarlier + " or " + mayHideAge(m) + ") and " + m.IsDue()}}
	case m.Has("created_at"):
		isOlder = isCreatedEarlier
	}
	older.condition = isOlder + " and " + m.IsDue()
	if !m.Columns.FollowsRows && isOlder != "true" {
		older.fix += "; only if all were,"
		older.statement = markPending(m, isOlder)
	}
	if m.Columns.FollowsRows && former.Lost.Keeps {
		older.fix += ", for which a start without OUTBOX_PUBLISH_PENDING prints a statement"
	}
	return append([]formerKind{older}, others...)
}

// mayHideAge returns a condition for old rows to which a rewrite or an update may have given a new xmin. The sign of such an
// update is a table in which nobody has given any row the new marker. With OUTBOX_FOLLOW=inserts that sign isn't used,
// since the relay has already set the marker in newer rows.
func mayHideAge(m mapping.Table) string {
	condition := m.MayBeRewritten()
	if m.Columns.FollowsRows && !m.Deletes {
		condition += " or not exists (select from " + m.Name + " e where " + m.Marker() + " = 'published')"
	}
	return condition
}

// markPending returns the statement that marks or deletes the pending rows of a condition.
func markPending(m mapping.Table, condition string) string {
	if m.HasMarker() {
		condition = m.Marker() + " = 'pending' AND " + condition
	}
	return m.PublishByHand(condition)
}
