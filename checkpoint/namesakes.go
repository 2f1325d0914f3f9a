package checkpoint

// The application can delete a row and insert another one with the same id. The tables outbox_relay_leftovers and
// outbox_relay_failures may still contain records about the old row, which must not apply to the new one. So before the relay
// records an event, it removes ("retires") the records of earlier events with that id.
//
// If the earlier event was parked, its record is kept in outbox_relay_leftovers with a suffix after its id. The status command
// reports that record until an operator deletes it.

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/fault"
)

// arrival describes a new event that is about to be recorded as stored or parked. It is used to find the records of earlier
// events that had the same id.
type arrival struct {
	// id is the event's id, with its table's prefix if it has one.
	id string
	// xid is the transaction that inserted the row, or 0 if a backfill found the row.
	xid uint32
	// reason is the stored reason for parking the event. It is empty if the event is not known to be parked.
	reason string
	// isRepeat is true if the event was recorded before, and the relay has since returned to an older checkpoint.
	isRepeat bool
}

// predatesInsert is an SQL condition on a stored record (alias r) and a new event (alias a). It is true if the record is older
// than the transaction that inserted the event.
const predatesInsert = `(a.xid <> '0' and pg_catalog.age(r.xmin) not between 0 and pg_catalog.age(a.xid))`

// isOfEarlierEvent returns an SQL condition on a failure record (alias r) and a new event with the same id (alias a). The
// condition is true if the record belongs to an earlier event. reason is the SQL expression for the record's reason.
//
// A record from before the new event's insert always belongs to an earlier event. A newer record usually does, too, because the
// relay can lag behind the inserts. There are two exceptions: an operator parked the new event before the relay read it, or the
// relay is parking the same event a second time.
func isOfEarlierEvent(reason string) string {
	return `(` + predatesInsert + ` or not ` + fault.ParkedByHand.Matches(reason) + ` and not (a.is_repeat and ` + reason + ` = a.reason))`
}

// retireLeftovers is the SQL that deletes the records of earlier parked events from outbox_relay_leftovers, if a new event has
// the same id. If the new event is parked, it also deletes an earlier "published" record, which would otherwise mark the new
// row as published.
var retireLeftovers = `,
	arrivals as materialized (select u.* from advanced,
		unnest(@ids::text[], @outboxes::oid[], @row_ids::text[], @xids::text[]::xid[], @reasons::text[], @repeats::bool[])
			as u(id, outbox, row_id, xid, reason, is_repeat)),
	old_leftovers as (delete from {leftovers} where slot = @slot and id = any (array(select r.id from arrivals a, lateral (
			select id from {leftovers} r where slot = @slot and id = a.id and (a.xid <> '0' or not waiting)
				and case outcome when 'failed' then ` + isOfEarlierEvent("r.reason") + ` else a.reason <> '' end offset 0) r))
		returning id, reason, event, recorded_at, outcome = 'failed' as is_lost)`

// retireFailures deletes the failure records of earlier rows that had the new events' ids. The earlier event counts as lost,
// unless its row was retried or was visibly marked as failed before the application replaced it.
var retireFailures = `,
	found_failures as materialized (select r.* from arrivals a, lateral (
		select r.ctid as address, a.id, not ` + predatesInsert + ` or status = 'failed' and @hidden::bool as is_lost from {failures} r
		where outbox = a.outbox::regclass and id = a.row_id and (a.xid <> '0' or status = 'failed' and not @lapses::bool)
			and ` + isOfEarlierEvent("failed_reasons[cardinality(failed_reasons)]") + ` offset 0) r),
	old_failures as (delete from {failures} where ctid = any (array(select address from found_failures))
		returning ctid as address, failed_reasons[cardinality(failed_reasons)] as reason, coalesce(failed_at, now()) as failed_at)`

const retiredFailures = ` union all select distinct on (address) id, reason, null, failed_at, is_lost from old_failures join found_failures using (address)`

// keepRetired is the SQL that preserves the deleted records of parked events that count as lost. It inserts them into
// outbox_relay_leftovers, with a unique suffix after each id. It shortens long ids so that they fit into the index.
const keepRetired = `,
	retired as (insert into {leftovers} (slot, id, outcome, reason, event, waiting, recorded_at)
		select @slot, concat(left(id, 500), '@', pg_catalog.pg_current_xact_id(), '.', row_number() over ()), 'failed', reason, event, false, recorded_at
		from (select * from old_leftovers{more}) as old where is_lost on conflict (slot, id) do nothing)`

// retireBeforeOutcomes removes the records of earlier events whose ids are reused by the inserted rows among items. It runs
// before the items are recorded as stored or parked.
func (s *Store) retireBeforeOutcomes(ctx context.Context, items []tracker.Item) error {
	parks := slices.ContainsFunc(items, func(item tracker.Item) bool { return item.Outcome == tracker.Parked })
	if parks {
		defer func() { s.hasNoRecords = false }()
	} else if s.hasNoRecords {
		return nil
	}
	if !slices.ContainsFunc(items, isInsert) {
		return nil
	}
	return s.retireRecords(ctx, func() (arrivals []arrival) {
		for _, item := range items {
			if !isInsert(item) {
				continue
			}
			a := arrival{id: string(item.ID), xid: item.XID, isRepeat: item.Position.Compare(s.claimedPosition) <= 0}
			if item.Outcome == tracker.Parked {
				a.reason = s.storedReason(item.Rejected.Reason)
			}
			arrivals = append(arrivals, a)
		}
		return arrivals
	})
}

// isInsert reports whether the item is the insert of a row, which the slot has delivered.
func isInsert(item tracker.Item) bool {
	return item.XID != 0 && !item.Emitted && item.Outcome != tracker.Skipped
}

// retireBeforeBatch removes the records of earlier events with these ids, before the rows are published from the table.
//
// A backfill includes a row whose id has a failure record only if the row has replaced the failed one
// (mapping.Table.IsReplacement). With OUTBOX_FOLLOW=rows, such a row counts as a new version of the failed row, so no event is
// reported as lost.
func (s *Store) retireBeforeBatch(ctx context.Context, ids []string) error {
	return s.retireRecords(ctx, func() (arrivals []arrival) {
		for _, id := range ids {
			arrivals = append(arrivals, arrival{id: id})
		}
		return arrivals
	})
}

// retireRecords removes the records of earlier events whose ids are reused by new events. The list function returns the new
// events. It isn't called if there are no records at all.
func (s *Store) retireRecords(ctx context.Context, list func() []arrival) error {
	m := s.table.Mapping()
	records := `select true from {leftovers} where slot = $1`
	text := retireLeftovers
	more := ""
	if m.Failures != "" {
		records += ` union all select true from {failures}`
		text += retireFailures
		more = retiredFailures
	}
	rows, _ := s.conn.Query(ctx, s.sql(records+` limit 1`, "{failures}", m.Failures), s.table.Slot)
	found, err := pgx.CollectRows(rows, pgx.RowTo[bool])
	if err != nil {
		return fmt.Errorf("look for parked events of slot %s: %w", s.table.Slot, err)
	}
	s.hasNoRecords = len(found) == 0 && m.Failures == ""
	if len(found) == 0 {
		return nil
	}
	q := s.begin(stay, s.arrivalArguments(list()))
	q.text += s.sql(text+keepRetired, "{failures}", m.Failures, "{more}", more)
	q.args["hidden"] = m.HidesFailures()
	q.args["lapses"] = m.Columns.FollowsRows
	return q.runClaimed(ctx)
}

// arrivalArguments returns the array arguments that retireLeftovers unnests.
func (s *Store) arrivalArguments(arrivals []arrival) pgx.NamedArgs {
	var ids, rowIDs, xids, reasons []string
	var outboxes []uint32
	var repeats []bool
	for _, a := range arrivals {
		ids = append(ids, a.id)
		xids = append(xids, strconv.FormatUint(uint64(a.xid), 10))
		reasons = append(reasons, a.reason)
		repeats = append(repeats, a.isRepeat)
	}
	type row struct {
		outbox uint32
		id     string
	}
	rows := make(map[string]row, len(ids))
	for _, part := range s.table.Parts(ids) {
		for _, id := range part.IDs {
			rows[part.Known(id)] = row{part.Table.Layout.OID, id}
		}
	}
	for _, id := range ids {
		outboxes = append(outboxes, rows[id].outbox)
		rowIDs = append(rowIDs, rows[id].id)
	}
	return pgx.NamedArgs{"ids": ids, "outboxes": outboxes, "row_ids": rowIDs, "xids": xids, "reasons": reasons, "repeats": repeats}
}

// separateNamesakes makes the ids of parked items unique: if several share an id, all but the last get a suffix. No row has an
// id with that suffix, so these events are then stored in full in outbox_relay_leftovers.
func separateNamesakes(items []tracker.Item) []tracker.Item {
	last := map[string]int{}
	for i, item := range items {
		if item.Outcome != tracker.Parked || !isInsert(item) {
			continue
		}
		// Copy the slice before changing it, since it belongs to the checkpoint.Tracker.
		if len(last) == 0 {
			items = slices.Clone(items)
		}
		if earlier, found := last[string(item.ID)]; found {
			items[earlier].ID = fmt.Appendf(nil, "%.500s@%s", item.ID, items[earlier].Position)
		}
		last[string(item.ID)] = i
	}
	return items
}
