package inspect

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/mapping"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/pgtime"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/internal/store/tableset"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
)

// This file finds rows that look pending and due only because the settings have changed. A start, a spare and doctor share it.

// maxFormerRows is where the count of one table's rows ends.
const maxFormerRows = 1000

// consentRemedy ends each remedy.
const consentRemedy = "run `outbox-relay adopt --publish-again` with the new variables"

// formerRows describes one kind of such rows in one table.
type formerRows struct {
	// condition selects them among the pending rows e.
	condition string
	// what says what they are, and restore how to get the earlier settings back.
	what, restore string
	// fix says how to make the new settings fit them.
	fix string
}

// describeFormerRows returns the kinds of rows that the former settings may have left in a table. Only the first of several
// tables can have been a relay's with OUTBOX_AFTER_PUBLISH=keep.
func describeFormerRows(t outbox.Table, former tableset.Former) (kinds []formerRows) {
	const restoreMarker = "restore the former OUTBOX_COLUMN_STATUS, OUTBOX_COLUMN_PUBLISHED_AT and OUTBOX_STATUS_ variables"
	m := t.Mapping()
	old := mapFormer(m, former)
	switch column := former.Lost.Marker.Column(); {
	case former.Lost.Keeps && provenance.Prefix(t) == "":
		kinds = append(kinds, describeOlderRows(m, former, "are from the time of OUTBOX_AFTER_PUBLISH=keep", "restore that setting"))
	case column == "":
	case !t.Layout.Columns[column]:
		kinds = append(kinds, describeOlderRows(m, former, "are from the time of the marker "+postgres.Quote(column)+", which is gone", ""))
	default:
		isDone := old.Marker() + " = 'published'"
		kinds = append(kinds, formerRows{condition: isDone, restore: restoreMarker,
			what: "are done by the former marker " + postgres.Quote(column),
			fix:  "give them the new marker while no relay with the former one runs: " + adviseMarking(m, isDone)})
	}
	if t.Layout.Columns[former.Lost.DueAt] {
		kinds = append(kinds, formerRows{condition: "not " + old.IsDue() + " and " + m.IsDue(),
			what:    "are scheduled for later by " + postgres.Quote(former.Lost.DueAt) + " in the zone " + former.Lost.Zone,
			restore: "restore the former OUTBOX_FOLLOW, OUTBOX_COLUMN_DUE_AT and OUTBOX_TIME_ZONE",
			fix:     "mark or delete those that are not to be published"})
	}
	return kinds
}

// mapFormer returns the mapping with the former marker and due column. Every row that is done counts as published.
func mapFormer(m mapping.Table, former tableset.Former) mapping.Table {
	marker := former.Lost.Marker
	zone, _ := pgtime.LoadZone(cmp.Or(former.Lost.Zone, "UTC")) // an earlier start has accepted it
	m.Columns = event.Columns{AsIs: true, DueAt: former.Lost.DueAt, Zone: zone,
		Names:    map[string]string{"status": marker.Status, "published_at": marker.PublishedAt},
		Statuses: event.Statuses{Pending: marker.Pending, Published: marker.Done}}
	return m
}

// describeOlderRows is for settings that have left no trace in the rows, so that only their age tells them apart. The last of
// them may not have been published. Marking such a row would cancel its event with OUTBOX_FOLLOW=rows, so no statement is offered then.
func describeOlderRows(m mapping.Table, former tableset.Former, origin, restore string) formerRows {
	isOlder := "true"
	switch {
	case former.Until.XID != 0 && !m.NoSystemColumns:
		isOlder = fmt.Sprintf("pg_catalog.age(e.xmin) not between 0 and pg_catalog.age('%d'::xid)", uint32(former.Until.XID))
	case m.Has("created_at"):
		isOlder = "(" + m.Time("created_at") + " > " + postgres.Literal(former.Until.At.UTC().Format(time.RFC3339Nano)) + "::timestamptz) is not true"
	}
	rows := formerRows{condition: isOlder + " and " + m.IsDue(), restore: restore,
		what: origin + ", and may have been published",
		fix:  "mark those that were published"}
	if !m.Columns.FollowsRows && isOlder != "true" {
		rows.fix += "; only if all were, " + adviseMarking(m, isOlder)
	}
	return rows
}

// adviseMarking returns the statement that marks or deletes the pending rows of a condition.
func adviseMarking(m mapping.Table, condition string) string {
	return quote.Statement(m.PublishByHand(m.Marker() + " = 'pending' AND " + condition))
}

// FindFormerRows describes the first kind of pending rows that were published or scheduled under former settings. It returns nil
// if no table has any. It changes nothing, and can read whole tables.
func FindFormerRows(ctx context.Context, conn *pgx.Conn, tables []outbox.Table, formers []tableset.Former) (*fault.Error, error) {
	for _, t := range tables {
		for _, former := range formers {
			for _, kind := range describeFormerRows(t, former) {
				switch n, err := countPendingRows(ctx, conn, t, kind.condition); {
				case err != nil:
					return nil, err
				case n > 0:
					return kind.describe(t, n), nil
				}
			}
		}
	}
	return nil, nil
}

func (r formerRows) describe(t outbox.Table, n int) *fault.Error {
	count := strconv.Itoa(n)
	if n == maxFormerRows {
		count = "at least " + count
	}
	remedy := r.fix + "; or, to publish them all, " + consentRemedy
	if r.restore != "" {
		remedy = r.restore + "; or " + remedy
	}
	return &fault.Error{What: fmt.Sprintf("%s pending rows of table %s %s", count, t, r.what), Remedy: remedy}
}

// countPendingRows counts up to maxFormerRows. A row whose outcome waits among the leftovers would not be published.
func countPendingRows(ctx context.Context, conn *pgx.Conn, t outbox.Table, condition string) (n int, err error) {
	m := t.Mapping()
	var batch pgx.Batch // it is one transaction
	batch.Queue(`select pg_catalog.set_config('enable_seqscan', 'on', true)`)
	batch.Queue(`select count(*) from (select from `+m.Name+` e where `+m.State()+` = 'pending' and `+condition+`
		and not exists (select from `+t.Kept("outbox_relay_leftovers")+` l
			where l.slot = $1 and l.id = (`+t.Known(m.ID())+`) collate "default" and l.waiting offset 0) limit $2) as former`,
		t.Slot, maxFormerRows).QueryRow(func(row pgx.Row) error { return row.Scan(&n) })
	err = conn.SendBatch(ctx, &batch).Close()
	if postgres.HasCode(err, pgerrcode.QueryCanceled, pgerrcode.UndefinedFunction, pgerrcode.DatatypeMismatch) && ctx.Err() == nil {
		return 0, &fault.Error{Cause: err, What: fmt.Sprintf("the settings have changed, and the rows of table %s can't be compared with the former ones: %s", t, err),
			Remedy: "restore the former variables; or, if every pending row may be published, " + consentRemedy}
	}
	return n, fault.Wrap(err, "compare the rows of %s with the former settings", t)
}

// CheckFormerRows refuses a start that is about to publish all pending rows of these tables, if FindFormerRows finds some.
func CheckFormerRows(ctx context.Context, conn *pgx.Conn, tables []outbox.Table, formers []tableset.Former) error {
	found, err := FindFormerRows(ctx, conn, tables, formers)
	if found == nil {
		return err
	}
	return &fault.Error{What: "the settings have changed, and this start would publish old rows: " + found.What, Remedy: found.Remedy}
}

// CheckSweep is CheckFormerRows for a start with OUTBOX_FOLLOW=rows. publishesPending is OUTBOX_PUBLISH_PENDING.
//
// Without that variable, the first such start stops at any pending row that the slot doesn't deliver. It knows these rows
// exactly, so it is left to find the kept ones.
func CheckSweep(ctx context.Context, conn *pgx.Conn, tables outbox.Table, earlier tableset.Earlier, publishesPending bool) error {
	formers := slices.Clone(earlier.Formers)
	for i := range formers {
		formers[i].Lost.Keeps = formers[i].Lost.Keeps && (earlier.FollowedRows || publishesPending)
	}
	return CheckFormerRows(ctx, conn, tables.All(), formers)
}
