package checkpoint

// A parked event can lack an entry: a release without holds has parked it, or an operator has. Its retry decides where it belongs.

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/record"
)

// prependToHolds adds entries before all those that appendToHolds has added, which have positive places.
//
// If a later event of the arguments already has a negative place, the new entry goes right before it. Otherwise it goes after the
// aggregate's negative places, at a distance of 2^20 for later insertions.
const prependToHolds = `,
	retried as materialized (select u.*, h.place
		from advanced, unnest(@hold_outboxes::oid[], @hold_ids::text[], @hold_aggregates::bigint[]) with ordinality as u(outbox, id, aggregate, number)
			left join lateral (select place from {holds} where outbox = u.outbox::regclass and id = u.id offset 0) as h on true),
	prepended as (insert into {holds} (outbox, id, aggregate, place)
		select outbox, id, aggregate, coalesce(number + next_offset, (number << 20) + coalesce(last_place, -1::bigint << 62))
		from (select *, min(place - number) filter (where place < 0) over (partition by outbox, aggregate order by number desc) as next_offset,
				max(case when is_first then (select max(h.place) from {holds} as h
					where h.outbox = marked.outbox::regclass and h.aggregate = marked.aggregate and h.place < 0) end)
					over (partition by outbox, aggregate) as last_place
			from (select *, number = min(number) over (partition by outbox, aggregate) as is_first from retried) as marked) as listed
		where place is null on conflict (outbox, id) do nothing returning outbox, id)`

// AddRetried gives an entry to each retried event that has none, unless its row is newer than its aggregate's hold. It returns their ids.
// They go before the events that have joined the hold since. The events must be in their rows' order.
func (s *Store) AddRetried(ctx context.Context, retried []record.HoldEntry) (added []string, _ error) {
	firsts, err := s.findUnlisted(ctx, retried)
	if err != nil || len(firsts) == 0 {
		return nil, err
	}
	var compared []string
	for id, first := range firsts {
		if first != "" {
			compared = append(compared, id, first)
		}
	}
	slices.Sort(compared)
	ranks, err := s.table.RankRows(ctx, s.conn, slices.Compact(compared))
	if err != nil {
		return nil, err
	}
	older := slices.DeleteFunc(slices.Clone(retried), func(entry record.HoldEntry) bool {
		firstRank, hasFirst := ranks[firsts[entry.ID]]
		return hasFirst && ranks[entry.ID] > firstRank
	})
	return s.changeHolds(ctx, prependToHolds, "prepended", older)
}

// findUnlisted returns the ids of the events that have no entry. Each has the id of the first event that appendToHolds has added to
// its aggregate's hold, or an empty id.
func (s *Store) findUnlisted(ctx context.Context, events []record.HoldEntry) (map[string]string, error) {
	rows, _ := s.conn.Query(ctx, s.sql(`select u.number, coalesce((select id from {holds}
			where outbox = u.outbox::regclass and aggregate = u.aggregate and place > 0 order by place, id limit 1), '') as first_id
		from unnest(@hold_outboxes::oid[], @hold_ids::text[], @hold_aggregates::bigint[]) with ordinality as u(outbox, id, aggregate, number)
		where not exists (select from {holds} where outbox = u.outbox::regclass and id = u.id offset 0)`), s.makeHoldArguments(events))
	tables := s.indexTables()
	firsts := map[string]string{}
	var number int
	var first string
	_, err := pgx.ForEachRow(rows, []any{&number, &first}, func() error {
		unlisted := events[number-1]
		if first != "" {
			first = tables[unlisted.Aggregate.Table].Naming.Name(first)
		}
		firsts[unlisted.ID] = first
		return nil
	})
	return firsts, s.explain("read the holds of the", err)
}
