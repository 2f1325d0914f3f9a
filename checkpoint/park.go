package checkpoint

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// Parking is the result of parking an event by hand.
type Parking string

const (
	ParkedRow  Parking = "parked"      // the row was pending, and is failed now
	ParkedGone Parking = "gone"        // there is no row; it is recorded that the event has failed
	NoRow      Parking = "no row"      // nothing was done, since there is no row
	NotPending Parking = "not pending" // nothing was done, since the event already has an outcome
)

// Park records that an event which isn't published has failed, so that a relay which halted before it
// skips it. If nothing was done, status is that of the row, or of the recorded outcome.
//
// An event without a row is parked only if gone is true. It is kept as a leftover then, which only an
// operator removes.
func (s *Store) Park(ctx context.Context, id, reason string, gone bool) (done Parking, status string, err error) {
	part, reason := s.table.Parts([]string{id})[0], s.storedReason(reason)
	m := part.Table.Mapping()
	row, ids := m.IsAmong("$1"), m.Argument(part.IDs...)
	err = pgx.BeginFunc(ctx, s.conn, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, `with `+m.LockFirst("first_lock", "failed", "")+` select`); err != nil {
			return err
		}
		err := tx.QueryRow(ctx, `select `+m.State()+` from `+m.Name+` e where `+row+m.Lock("failed", ""), ids).Scan(&status)
		switch {
		case errors.Is(err, pgx.ErrNoRows):
			done, status, err = s.parkGone(ctx, tx, id, reason, gone)
		case err == nil && status == "pending":
			done = ParkedRow
			_, err = tx.Exec(ctx, `with `+m.Fail("parked", row, "jsonb_object($1::text[], array[$2::text])", "null::jsonb")+` select`, ids, reason)
		case err == nil:
			done = NotPending
		}
		return err
	})
	return done, status, fault.Wrap(err, "park event %s", id)
}

// parkGone parks an event that has no row.
func (s *Store) parkGone(ctx context.Context, tx pgx.Tx, id, reason string, gone bool) (done Parking, outcome string, err error) {
	if !gone {
		return NoRow, "", nil
	}
	tag, err := tx.Exec(ctx, s.sql(`insert into {leftovers} (slot, id, outcome, reason, waiting)
		values ($1, $2, 'failed', $3, false) on conflict (slot, id) do nothing`), s.table.Slot, id, reason)
	if err != nil || tag.RowsAffected() == 1 {
		return ParkedGone, "failed", err
	}
	err = tx.QueryRow(ctx, s.sql(`select outcome from {leftovers} where slot = $1 and id = $2`), s.table.Slot, id).Scan(&outcome)
	return NotPending, outcome, err
}

// Failed reports whether the event has failed, according to its row or, if that is gone, to the leftovers.
func (s *Store) Failed(ctx context.Context, id string) (failed bool, err error) {
	part := s.table.Parts([]string{id})[0]
	m := part.Table.Mapping()
	err = s.conn.QueryRow(ctx, `select exists (select from `+m.Name+` e where `+m.IsAmong("$1")+` and `+m.State()+` = 'failed')`+s.sql(`
		or exists (select from {leftovers} where slot = $2 and id = $3 and outcome = 'failed')`), m.Argument(part.IDs...), s.table.Slot, id).Scan(&failed)
	return failed, fault.Wrap(err, "read the status of event %s", id)
}

// IsParked is Failed for an event that the relay is about to park. The failure of an earlier event with its id doesn't count.
func (s *Store) IsParked(ctx context.Context, e *event.Event) (bool, error) {
	if e.XID != 0 && !e.Emitted {
		if err := s.retireRecords(ctx, func() []arrival { return []arrival{{id: string(e.ID), xid: e.XID}} }); err != nil {
			return false, err
		}
	}
	return s.Failed(ctx, string(e.ID))
}

// IsParkedByHand is IsParked for failures that Park has recorded.
func (s *Store) IsParkedByHand(ctx context.Context, e *event.Event) (bool, error) {
	part, byHand := s.table.Parts([]string{string(e.ID)})[0], fault.ParkedByHand
	m := part.Table.Mapping()
	found, err := postgres.Value[bool](ctx, s.conn, `select exists (select from `+m.Name+` e where `+m.IsAmong("$1")+` and `+byHand.Matches(m.LastReason())+`)`+
		s.sql(` or exists (select from {leftovers} where slot = $2 and id = $3 and event is null and `+byHand.Matches("reason")+`)`),
		m.Argument(part.IDs...), s.table.Slot, string(e.ID))
	if !found {
		return false, fault.Wrap(err, "read the status of event %s", e.ID)
	}
	return s.IsParked(ctx, e)
}

// Landed writes that these failed events are stored after all, and returns the ids of those whose rows or leftovers said that
// they had failed, or that they were asked for again since. A row that the application has locked stays as it is.
// A row that was parked as a duplicate stays: the message with its id is another event's.
func (s *Store) Landed(ctx context.Context, ids []string) (landed []string, err error) {
	if s.table.Mode == outbox.Keep || len(ids) == 0 {
		return nil, nil
	}
	for _, part := range s.table.Parts(ids) {
		m := part.Table.Mapping()
		failed := `array(select ` + m.ID() + ` from ` + m.Name + ` e where ` + m.IsAmong("$1") + `
			and case ` + m.State() + ` when 'failed' then true when 'pending' then ` + m.Attempts() + ` > 0 end
			and not ` + fault.ParkedAsDuplicate.Matches(m.LastReason()) + m.Lock("published", "skip locked") + `)`
		writes := m.LockFirst("first_lock", "published", "") + ", " + m.Publish("landed", m.IsAmong(failed))
		rows, _ := s.conn.Query(ctx, `with `+writes+` select id from landed`, m.Argument(part.IDs...))
		own, err := pgx.CollectRows(rows, pgx.RowTo[string])
		if err != nil {
			return landed, fmt.Errorf("mark failed events as published: %w", err)
		}
		for _, id := range own {
			landed = append(landed, part.Known(id))
		}
	}
	rows, _ := s.conn.Query(ctx, s.sql(`with gone as (delete from {leftovers} where slot = $1 and id = any ($2::text[]) and outcome = 'failed' and not waiting returning id),
		held as (update {leftovers} set outcome = 'published', reason = null where slot = $1 and id = any ($2::text[]) and outcome = 'failed' and waiting returning id)
		select id from gone union all select id from held`), s.table.Slot, ids)
	left, err := pgx.CollectRows(rows, pgx.RowTo[string])
	return append(landed, left...), fault.Wrap(err, "mark failed events without a row as published")
}
