package rowread

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// Marked has the sequences of messages whose rows have been marked, and which a start can find again: an earlier start has marked
// them without moving the checkpoint, or the checkpoint has gone back. Such a message must not mark its row a second time, since
// the application may have made the row pending again with the same content. The ranges are in ascending order.
type Marked []sequences

// sequences are those from First up to, and not including, End.
type sequences struct{ First, End uint64 }

// Has reports whether the row of the message with this sequence has been marked.
func (m Marked) Has(sequence uint64) bool {
	i, _ := slices.BinarySearchFunc(m, sequence, func(s sequences, sequence uint64) int {
		if s.End <= sequence {
			return -1
		}
		return 1
	})
	return i < len(m) && m[i].First <= sequence
}

// ReadMarked returns the list of a checkpoint that was claimed with this epoch. It first deletes the sequences that no start reads
// again, and those after the stream's last one, which a broker that has forgotten messages gives again. A first backfill also
// reads the messages before the checkpoint.
func ReadMarked(ctx context.Context, conn *pgx.Conn, tables outbox.Table, epoch int64, last uint64) (Marked, error) {
	table := tables.Kept(postgres.CheckpointsTable)
	rows, _ := conn.Query(ctx, `with trimmed as (update `+table+` set marked_ahead = marked_ahead * pg_catalog.int8multirange(
			pg_catalog.int8range(case phase when 'streaming' then least(stream_sequence, $3) else 0 end, $3, '(]'))
		where slot = $1 and epoch = $2 and marked_ahead <> '{}' returning marked_ahead)
		select lower(r), upper(r) from trimmed, unnest(marked_ahead) as r order by 1`, tables.Slot, epoch, last)
	marked, err := pgx.CollectRows(rows, pgx.RowToStructByPos[sequences])
	return marked, fault.Wrap(err, "read %s", table)
}

// AddMarked lists more sequences. It belongs in the transaction that marks their rows.
func AddMarked(ctx context.Context, conn *pgx.Conn, tables outbox.Table, sequences []uint64) error {
	table := tables.Kept(postgres.CheckpointsTable)
	_, err := conn.Exec(ctx, `update `+table+` set `+postgres.AssignMarkedAhead("$2")+` where slot = $1`, tables.Slot, sequences)
	return fault.Wrap(err, "write %s", table)
}
