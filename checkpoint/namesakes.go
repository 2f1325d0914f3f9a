package checkpoint

// Ids repeat: the application can delete a row and insert another one with its id. The records of the old row, in the leftovers
// and among the failures, must then not apply to the new one. So before the relay records an event, it retires the records of
// earlier events with that id. The record of a parked event stays among the leftovers, with a suffix after its id, where status
// reports it until an operator deletes it.

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/fault"
)

// arrival is an event of a row, before its outcome is recorded.
type arrival struct {
	id     string // as the relay knows it
	xid    uint32 // of the row's insert; 0: a backfill has found the row
	reason string // why the event is parked, as it is stored; empty: it isn't, or that isn't known yet
	// isRepeat says that the event had an outcome before, since the relay has gone back.
	isRepeat bool
}

// predatesInsert is the condition that a record r was written before the transaction of the arrival a began.
const predatesInsert = `(a.xid <> '0' and pg_catalog.age(r.xmin) not between 0 and pg_catalog.age(a.xid))`

// isOfEarlierEvent returns the condition that a failure r with this reason is not that of the arrival a. One that was written
// after the insert can still be an earlier event's, if the relay was behind. It is the arrival's own if an operator has parked
// the event before the relay read it, or if the relay went back and parks the event again for the same reason.
func isOfEarlierEvent(reason string) string {
	return `(` + predatesInsert + ` or not ` + fault.ParkedByHand.Matches(reason) + ` and not (a.is_repeat and ` + reason + ` = a.reason))`
}

// retireLeftovers removes the leftovers of earlier events. One that would mark the row of a parked event as published goes, too.
var retireLeftovers = `,
	arrivals as materialized (select u.* from advanced,
		unnest(@ids::text[], @outboxes::oid[], @row_ids::text[], @xids::text[]::xid[], @reasons::text[], @repeats::bool[])
			as u(id, outbox, row_id, xid, reason, is_repeat)),
	old_leftovers as (delete from {leftovers} where slot = @slot and id = any (array(select r.id from arrivals a, lateral (
			select id from {leftovers} r where slot = @slot and id = a.id and (a.xid <> '0' or not waiting)
				and case outcome when 'failed' then ` + isOfEarlierEvent("r.reason") + ` else a.reason <> '' end offset 0) r))
		returning id, reason, event, recorded_at, outcome = 'failed' as is_lost)`

// retireFailures removes the failures of earlier rows. Such a row's event counts as lost, unless the row was retried, or showed
// its failure, before it was replaced.
var retireFailures = `,
	found_failures as materialized (select r.* from arrivals a, lateral (
		select r.ctid as address, a.id, not ` + predatesInsert + ` or status = 'failed' and @hidden::bool as is_lost from {failures} r
		where outbox = a.outbox::regclass and id = a.row_id and (a.xid <> '0' or status = 'failed' and not @lapses::bool)
			and ` + isOfEarlierEvent("failed_reasons[cardinality(failed_reasons)]") + ` offset 0) r),
	old_failures as (delete from {failures} where ctid = any (array(select address from found_failures))
		returning ctid as address, failed_reasons[cardinality(failed_reasons)] as reason, coalesce(failed_at, now()) as failed_at)`

const retiredFailures = ` union all select distinct on (address) id, reason, null, failed_at, is_lost from old_failures join found_failures using (address)`

// keepRetired keeps the records of lost events under ids that no event has. LEFT keeps these within the limit of an index.
const keepRetired = `,
	retired as (insert into {leftovers} (slot, id, outcome, reason, event, waiting, recorded_at)
		select @slot, concat(left(id, 500), '@', pg_catalog.pg_current_xact_id(), '.', row_number() over ()), 'failed', reason, event, false, recorded_at
		from (select * from old_leftovers{more}) as old where is_lost on conflict (slot, id) do nothing)`

// retireBeforeOutcomes retires the records of earlier events with the ids of those items that the slot has delivered.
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

// retireBeforeBatch retires the records of earlier rows with the ids of a backfill or sweep. The backlog has a row with a failure only if
// mapping.Table.IsReplacement holds. If the relay follows rows, the failure has lapsed instead, and no event is lost.
func (s *Store) retireBeforeBatch(ctx context.Context, ids []string) error {
	return s.retireRecords(ctx, func() (arrivals []arrival) {
		for _, id := range ids {
			arrivals = append(arrivals, arrival{id: id})
		}
		return arrivals
	})
}

// retireRecords retires the records of earlier events with the ids of the arrivals. It lists these only if there is any record.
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

// arrivalArguments returns the arrays of the expression "arrivals".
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

// separateNamesakes gives a parked event a suffix after its id if a later one of the items is parked with the same id. No row
// has that id, so the event is kept whole.
func separateNamesakes(items []tracker.Item) []tracker.Item {
	last := map[string]int{}
	for i, item := range items {
		if item.Outcome != tracker.Parked || !isInsert(item) {
			continue
		}
		if len(last) == 0 { // the tracker owns the items
			items = slices.Clone(items)
		}
		if earlier, found := last[string(item.ID)]; found {
			items[earlier].ID = fmt.Appendf(nil, "%.500s@%s", item.ID, items[earlier].Position)
		}
		last[string(item.ID)] = i
	}
	return items
}
