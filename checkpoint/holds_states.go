package checkpoint

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/outbox"
)

// addStates sets the state of each entry.
func (s *Store) addStates(ctx context.Context, entries []record.HoldEntry) error {
	states, err := s.ReadHoldStates(ctx, listIDs(entries))
	for i := range entries {
		entries[i].State = states[entries[i].ID]
	}
	return err
}

// ReadHoldStates returns the state of the row of each id. An outcome that waits among the leftovers counts as written.
func (s *Store) ReadHoldStates(ctx context.Context, ids []string) (map[string]record.HoldState, error) {
	states := map[string]record.HoldState{}
	if len(ids) == 0 {
		return states, nil
	}
	for _, part := range s.table.Parts(ids) {
		if err := s.readTableHoldStates(ctx, part, states); err != nil {
			return nil, err
		}
	}
	rows, _ := s.conn.Query(ctx, s.sql(`select id, outcome from {leftovers} where slot = $1 and id = any ($2::text[]) and waiting`), s.table.Slot, ids)
	var id, outcome string
	_, err := pgx.ForEachRow(rows, []any{&id, &outcome}, func() error {
		// While a follower's mark "failed" is in the leftovers, it isn't published: that mark would overwrite "published".
		states[id] = min(states[id], record.Blocking)
		if outcome == "published" {
			states[id] = record.Finished
		}
		return nil
	})
	return states, s.explain("read the leftovers of the", err)
}

// unreadablePause is how long one of several tables is left alone after a failed read, since each attempt may wait for a lock.
const unreadablePause = 3 * time.Second

// readTableHoldStates adds the states of one table's rows. If one of several tables can't be read, its rows count as blocking.
func (s *Store) readTableHoldStates(ctx context.Context, part outbox.Part, states map[string]record.HoldState) error {
	table := part.Table
	var ids []string
	for _, id := range part.IDs {
		ids = append(ids, part.Known(id))
		states[part.Known(id)] = record.Blocking
	}
	if time.Since(s.unreadableAt[table.Layout.OID]) < unreadablePause {
		return nil
	}
	rows, err := s.table.RowStates(ctx, s.conn, ids)
	_, isRefused := errors.AsType[*pgconn.PgError](err)
	if isRefused && s.table.Several() && !s.conn.IsClosed() {
		s.unreadableAt[table.Layout.OID] = time.Now()
		return nil
	}
	if err != nil {
		return err
	}
	for _, id := range ids {
		switch row, exists := rows[id]; {
		case !exists:
			states[id] = record.Deleted
		case row.IsFollower:
			states[id] = record.Following
		case row.Status != "pending" && row.Status != "failed":
			states[id] = record.Finished
		}
	}
	return nil
}
