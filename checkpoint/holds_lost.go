package checkpoint

// A follower has no fault of its own, so nobody means to give it up. If its row is deleted before it is published, it is a lost event.

import (
	"context"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tracker"
)

// namedFollowers is the condition that entry h is a follower which makeIDArguments has named, and which the checkpoint has reached.
var namedFollowers = `h.ctid = any (array(select named.ctid from unnest(@follower_outboxes::oid[], @follower_ids::text[]) as u(outbox, id),
			lateral (select ctid from {holds} where outbox = u.outbox::regclass and id = u.id and commit_lsn is not null offset 0) as named))
		and ` + isReached

// endFollowing makes the named entries cease to be followers.
var endFollowing = `update {holds} as h set commit_lsn = null, ordinal = null where ` + namedFollowers

func (s *Store) makeIDArguments(ids []string) pgx.NamedArgs {
	outboxes := make([]uint32, len(ids))
	ownIDs := make([]string, len(ids))
	for i, id := range ids {
		outboxes[i], ownIDs[i] = s.table.Identify(id)
	}
	return pgx.NamedArgs{"slot": s.table.Slot, "follower_outboxes": outboxes, "follower_ids": ownIDs}
}

// addPublishedFollowers makes the statement note which followers are published, so that their rows may be deleted from now on.
// Followers are published only from the table, so events from the slot cost nothing here.
func (q *statement) addPublishedFollowers(items []tracker.Item) {
	if q.store.hasNoHolds {
		return
	}
	var ids []string
	for _, item := range items {
		if item.XID == 0 && item.Outcome == tracker.Stored && !item.Emitted {
			ids = append(ids, string(item.ID))
		}
	}
	if len(ids) == 0 {
		return
	}
	q.text += q.store.sql(`,
	followed as (` + endFollowing + ` and exists (select from advanced))`)
	maps.Copy(q.args, q.store.makeIDArguments(ids))
}

// findLostAmong passes the ids of the lost followers among the entries to visit, if there are any.
//
// The caller reads the rows' states first, and this function then reads which entries are still followers. In the other order, a row
// that the relay publishes and deletes in between would look lost. An event that is kept whole among the leftovers isn't lost.
func (s *Store) findLostAmong(ctx context.Context, entries []record.HoldEntry, visit func(ids []string) error) error {
	var deleted []string
	for _, entry := range entries {
		if entry.State == record.Deleted {
			deleted = append(deleted, entry.ID)
		}
	}
	if len(deleted) == 0 {
		return nil
	}
	rows, _ := s.conn.Query(ctx, s.sql(`select h.outbox::oid, h.aggregate, h.id as lost_id from {holds} as h where `+namedFollowers+`
		order by h.outbox, h.aggregate, h.place, h.id`), s.makeIDArguments(deleted))
	followers, err := s.collectEntries(rows)
	if err != nil || len(followers) == 0 {
		return err
	}
	lost := listIDs(followers)
	rows, _ = s.conn.Query(ctx, s.sql(`select id as kept_id from {leftovers} where slot = $1 and id = any ($2::text[]) and event is not null`),
		s.table.Slot, lost)
	kept, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return s.explain("read the leftovers of the", err)
	}
	lost = slices.DeleteFunc(lost, func(id string) bool { return slices.Contains(kept, id) })
	if len(lost) == 0 {
		return nil
	}
	return visit(lost)
}

// VisitLostFollowers passes the ids of all lost followers to visit, a page at a time. That includes those behind an event that is still
// parked, which TrimHolds meets only later. It only reads, and needs no claim.
func (s *Store) VisitLostFollowers(ctx context.Context, visit func(ids []string) error) error {
	return s.visitEntries(ctx, func(entries []record.HoldEntry) error { return s.findLostAmong(ctx, entries, visit) })
}

// FlagFollowers makes each entry say whether its row is a follower now. Release 1.3.0 set commit_lsn for only some followers, and
// left it when they were published. A row that is gone by now counts as published.
func (s *Store) FlagFollowers(ctx context.Context) error {
	return s.visitEntries(ctx, func(entries []record.HoldEntry) error {
		isFollower := func(entry record.HoldEntry) bool { return entry.State == record.Following }
		others := slices.DeleteFunc(slices.Clone(entries), isFollower)
		followers := slices.DeleteFunc(entries, func(entry record.HoldEntry) bool { return !isFollower(entry) })
		_, err := s.conn.Exec(ctx, s.sql(`update {holds} as h set commit_lsn = '0/0'
			from unnest(@follower_outboxes::oid[], @follower_ids::text[]) as u(outbox, id)
			where h.outbox = u.outbox::regclass and h.id = u.id and h.commit_lsn is null`), s.makeIDArguments(listIDs(followers)))
		if err != nil {
			return s.explain("write the holds of the", err)
		}
		return s.ForgetFollowers(ctx, listIDs(others))
	})
}

// visitEntries passes all entries of the relay's tables to visit, with their states, a page at a time.
func (s *Store) visitEntries(ctx context.Context, visit func([]record.HoldEntry) error) error {
	for _, table := range s.tableOIDs() {
		for after := ""; ; {
			rows, _ := s.conn.Query(ctx, s.sql(`select outbox::oid, aggregate, id as entry_id from {holds}
				where outbox = $1::oid::regclass and id > $2 order by id limit $3`), table, after, HoldsPage)
			entries, err := s.collectEntries(rows)
			if err != nil {
				return err
			}
			if len(entries) == 0 {
				break
			}
			_, after = s.table.Identify(entries[len(entries)-1].ID)
			if err := s.addStates(ctx, entries); err != nil {
				return err
			}
			if err := visit(entries); err != nil {
				return err
			}
		}
	}
	return nil
}

// ForgetFollowers keeps these events from being found as lost followers, for example since their loss is on record. It needs no claim.
func (s *Store) ForgetFollowers(ctx context.Context, ids []string) error {
	_, err := s.conn.Exec(ctx, s.sql(endFollowing), s.makeIDArguments(ids))
	return s.explain("write the holds of the", err)
}
