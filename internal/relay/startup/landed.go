package startup

import (
	"context"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/rowread"
	"outbox-relay/sink/window"
)

// recordLanded marks the rows of events as published that had failed, and whose messages are in the stream all
// the same: a copy can take long on its way. A parked event without a row stays parked. It returns the other messages, and
// flags those that differ from their rows as Undone.
func (r rowRecorder) recordLanded(ctx context.Context, messages []window.Message) (others []window.Message, err error) {
	verdicts, err := r.compareWithRows(ctx, messages)
	if err != nil {
		return nil, err
	}
	sequences := map[string]uint64{}
	for i, m := range messages {
		if verdicts[i].kind == sameAsRow && !r.marked.Has(m.Sequence) {
			sequences[m.ID] = m.Sequence
		}
	}
	landed, err := markLanded(ctx, r.conns, sequences)
	if err != nil {
		return nil, err
	}
	for _, id := range landed {
		r.conns.Report.Log.Warn("parked event found in the stream: its row is published now", "id", id)
	}
	return slices.DeleteFunc(flagUndone(messages, verdicts), func(m window.Message) bool { return !m.Undone && slices.Contains(landed, m.ID) }), nil
}

// markLanded marks the failed rows among those of these messages, which are given by id and sequence. If the relay follows rows,
// the same transaction lists the sequences, so that no later start marks a row again.
func markLanded(ctx context.Context, e *endpoints.Conns, sequences map[string]uint64) (landed []string, err error) {
	db, ids := e.DB, slices.Sorted(maps.Keys(sequences))
	if len(ids) == 0 || !db.Table.Columns.FollowsRows {
		return db.Store.Landed(ctx, ids)
	}
	err = pgx.BeginFunc(ctx, db.SQL, func(pgx.Tx) error {
		if landed, err = db.Store.Landed(ctx, ids); err != nil || len(landed) == 0 {
			return err
		}
		var marked []uint64
		for _, id := range landed {
			marked = append(marked, sequences[id])
		}
		return rowread.AddMarked(ctx, db.SQL, db.Table, marked)
	})
	return landed, err
}
