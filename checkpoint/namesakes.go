package checkpoint

// This file handles reused ids: the application can delete a row, and insert another with the same id. The tables
// outbox_relay_leftovers and outbox_relay_failures may still have records about the old row. These must not apply to the new
// row, so the relay removes ("retires") them.
//
// If the old row was parked and its event counts as lost, a record stays in outbox_relay_leftovers under a modified id. The
// status command reports that record until an operator deletes it.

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
	// id is the event's id, including any table prefix.
	id string
	// xid is the transaction that inserted the row, or 0 if a backfill found the row.
	xid uint32
	// reason is the stored reason for parking the event. It is empty if the event is not known to be parked.
	reason string
	// isRepeat is true if the event was recorded before, and the relay has since returned to an older checkpoint.
	isRepeat bool
}

// predatesInsert is an SQL condition: the record r was written before the new event's row was inserted. The alias r is a record
// in outbox_relay_leftovers or outbox_relay_failures, and the alias a is the new event.
const predatesInsert = `(a.xid <> '0' and pg_catalog.age(r.xmin) not between 0 and pg_catalog.age(a.xid))`

// isOfEarlierEvent returns an SQL condition: the failure record (alias r) belongs to an earlier event, not to the new event
// with the same id (alias a). The argument is the SQL expression for the record's failure reason.
//
// A record from before the new event's insert always belongs to an earlier event. So does a newer record, with two exceptions:
// an operator has parked the new event by hand, or the relay is parking the new event a second time.
func isOfEarlierEvent(reason string) string {
	return `(` + predatesInsert + ` or not ` + fault.ParkedByHand.Matches(reason) + ` and not (a.is_repeat and ` + reason + ` = a.reason))`
}

// retireLeftovers is the SQL that deletes an earlier event's record from outbox_relay_leftovers when a new event reuses the id.
//
// If the earlier event was parked, the record is deleted. If it was stored, the record is a reminder to mark the row as
// published. That reminder is deleted only if the new event is parked, since a parked row must not be marked as published.
var retireLeftovers = `,
	arrivals as materialized (select u.* from advanced,
		unnest(@ids::text[], @outboxes::oid[], @row_ids::text[], @xids::text[]::xid[], @reasons::text[], @repeats::bool[])
			as u(id, outbox, row_id, xid, reason, is_repeat)),
	old_leftovers as (delete from {leftovers} where slot = @slot and id = any (array(select r.id from arrivals a, lateral (
			select id from {leftovers} r where slot = @slot and id = a.id and (a.xid <> '0' or not waiting)
				and case outcome when 'failed' then ` + isOfEarlierEvent("r.reason") + ` else a.reason <> '' end offset 0) r))
		returning id, reason, event, recorded_at, outcome = 'failed' as is_lost)`

// retireFailures is the SQL that deletes a record from outbox_relay_failures when a new row reuses the id of the failed row.
//
// If the application couldn't have known of the failure, the failed event is reported as lost (is_lost). That happens in two
// cases: the row was replaced before the failure was recorded, or the outbox table doesn't show which rows are parked
// (@hidden).
var retireFailures = `,
	found_failures as materialized (select r.* from arrivals a, lateral (
		select r.ctid as address, a.id, not ` + predatesInsert + ` or status = 'failed' and @hidden::bool as is_lost from {failures} r
		where outbox = a.outbox::regclass and id = a.row_id and (a.xid <> '0' or status = 'failed' and not @lapses::bool)
			and ` + isOfEarlierEvent("failed_reasons[cardinality(failed_reasons)]") + ` offset 0) r),
	old_failures as (delete from {failures} where ctid = any (array(select address from found_failures))
		returning ctid as address, failed_reasons[cardinality(failed_reasons)] as reason, coalesce(failed_at, now()) as failed_at)`

const retiredFailures = ` union all select distinct on (address) id, reason, null, failed_at, is_lost from old_failures join found_failures using (address)`

// keepRetired is the SQL that records a parked event as lost, after a new row has taken over its id. The record goes into
// outbox_relay_leftovers. Its id gets a unique suffix, so that it no longer matches the new row. Long ids are shortened to fit
// into the index.
const keepRetired = `,
	retired as (insert into {leftovers} (slot, id, outcome, reason, event, waiting, recorded_at)
		select @slot, concat(left(id, 500), '@', pg_catalog.pg_current_xact_id(), '.', row_number() over ()), 'failed', reason, event, false, recorded_at
		from (select * from old_leftovers{more}) as old where is_lost on conflict (slot, id) do nothing)`

// retireBeforeOutcomes removes the relay's records about earlier events that had the same ids as these items. Call it before
// recording the items as stored or parked.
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

// isInsert reports whether the item is an inserted row that the relay has read from the slot.
func isInsert(item tracker.Item) bool {
	return item.XID != 0 && !item.Emitted && item.Outcome != tracker.Skipped
}

// retireBeforeBatch removes the failure records of earlier rows that had these ids. Call it before publishing the current rows
// from the table, as in a backfill. See also mapping.Table.IsReplacement.
//
// With OUTBOX_FOLLOW=rows, it leaves outbox_relay_failures alone. In that mode, a row with a reused id is just a new version of
// the failed row.
func (s *Store) retireBeforeBatch(ctx context.Context, ids []string) error {
	return s.retireRecords(ctx, func() (arrivals []arrival) {
		for _, id := range ids {
			arrivals = append(arrivals, arrival{id: id})
		}
		return arrivals
	})
}

// retireRecords cleans up outbox_relay_leftovers and outbox_relay_failures when new events reuse the ids of earlier ones. The
// list function returns the new events. To save work, it is called only if those tables have any records.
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

// separateNamesakes makes the ids of parked events unique. If several share an id ("namesakes"), only the last one can still
// have a row. The earlier ones get a suffix after their id, so that they match no row. Their content is later saved in
// outbox_relay_leftovers.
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
