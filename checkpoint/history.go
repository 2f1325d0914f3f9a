package checkpoint

import (
	"context"
	"math"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/postgres"
)

// Older returns the kept checkpoints at a lower sequence than the present one, the newest first.
func (s *Store) Older(ctx context.Context) ([]record.Older, error) {
	rows, _ := s.conn.Query(ctx, s.sql(`select h.commit_lsn::text, h.ordinal, h.confirmed_lsn::text, h.stream_sequence, coalesce(h.message_id, '')
		from {history} h join {checkpoints} c using (slot)
		where slot = $1 and h.stream_sequence < c.stream_sequence
		order by h.stream_sequence desc`), s.table.Slot)
	earlier, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (e record.Older, err error) {
		var commit, confirmed string
		if err = row.Scan(&commit, &e.Position.Ordinal, &confirmed, &e.Sequence, &e.MessageID); err != nil {
			return e, err
		}
		if e.Position.Commit, err = postgres.ParseLSN(commit); err != nil {
			return e, err
		}
		e.Confirmed, err = postgres.ParseLSN(confirmed)
		return e, err
	})
	return earlier, s.explain("read an older", err)
}

// GoBack makes an older checkpoint the present one, and updates now. What was stored behind it and is still
// in the stream is then matched with the slot's events, as after a crash. So the bound grows by the
// sequences in between.
func (s *Store) GoBack(ctx context.Context, now *record.Checkpoint, e record.Older) error {
	to := *now
	to.Position, to.MessageID = e.Position, e.MessageID
	to.Bound = min(to.Bound+int(now.Sequence-e.Sequence), math.MaxInt32) // its column has no more
	to.Sequence = e.Sequence
	marked := ""
	if s.table.Columns.FollowsRows {
		marked = `, marked_ahead = marked_ahead + pg_catalog.int8multirange(pg_catalog.int8range(@sequence, stream_sequence, '(]'))`
	}
	err := s.change(ctx, "move back the", `commit_lsn = @commit::pg_lsn, ordinal = @ordinal, stream_sequence = @sequence,
			message_id = nullif(@message::text, ''), unrecorded_bound = @bound, updated_at = now()`+marked,
		`, later as (delete from {history} h using changed where h.slot = changed.slot and h.stream_sequence > @sequence)`+trimRecent("@sequence"),
		pgx.NamedArgs{"commit": to.Position.Commit.String(), "ordinal": to.Position.Ordinal,
			"sequence": to.Sequence, "message": to.MessageID, "bound": to.Bound})
	if err == nil {
		*now = to
	}
	return err
}
