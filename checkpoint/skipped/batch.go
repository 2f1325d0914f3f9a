package skipped

import (
	"bytes"
	"context"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
)

// Limits for each slot and reason. Anybody who may connect can cause skips, so those beyond are only counted.
const (
	maxRows  = 10_000
	maxBytes = 16 << 20
)

// Skip is one skipped row or message.
type Skip struct {
	Reason   Reason
	Position event.Position
	ID       string // storable in the database; empty: not known
	Body     []byte // an emitted event without its signature; nil: not kept
}

// Batch holds skips of one reason that are not written yet. The zero value is empty.
type Batch struct {
	commits, ids []string
	ordinals     []int64
	bodies       [][]byte
	bytes        int   // of ids and bodies
	excess       int64 // skips beyond the limits
}

// Add copies a skip into the batch.
func (b *Batch) Add(s Skip) {
	size := len(s.ID) + len(s.Body)
	if len(b.ids) == maxRows || b.bytes+size > maxBytes {
		b.excess++
		return
	}
	b.commits = append(b.commits, s.Position.Commit.String())
	b.ordinals = append(b.ordinals, int64(s.Position.Number()))
	b.ids = append(b.ids, s.ID)
	b.bodies = append(b.bodies, bytes.Clone(s.Body))
	b.bytes += size
}

// Write records the batch in one statement. A skip that is read again after a crash keeps its one row; only the
// excess can be counted twice.
func (b *Batch) Write(ctx context.Context, conn *pgx.Conn, table, slot string, reason Reason) error {
	const size = `coalesce(octet_length(id), 0) + coalesce(octet_length(body), 0)`
	_, err := conn.Exec(ctx, `with used as materialized (
			select count(*) as rows, coalesce(sum(`+size+`), 0) as bytes from `+table+` where slot = @slot and reason = @reason
		), given as (
			select g.*, used.rows + place <= @max_rows and used.bytes + sum(`+size+`) over (order by place) <= @max_bytes as fits
			from used, unnest(@commits::text[], @ordinals::bigint[], @ids::text[], @bodies::bytea[]) with ordinality as g (lsn, ordinal, id, body, place)
		), kept as (
			insert into `+table+` (slot, reason, commit_lsn, ordinal, id, body)
			select @slot, @reason, lsn::pg_lsn, ordinal, nullif(id, ''), body from given where fits on conflict do nothing
		)
		insert into `+table+` as s (slot, reason, commit_lsn, ordinal, times)
		select @slot, @reason, '0/0', 0, count(*) + @excess from given where not fits having count(*) + @excess > 0
		on conflict (slot, reason, commit_lsn, ordinal) do update set times = s.times + excluded.times, recorded_at = now()`,
		pgx.NamedArgs{"slot": slot, "reason": string(reason), "max_rows": maxRows, "max_bytes": maxBytes,
			"commits": b.commits, "ordinals": b.ordinals, "ids": b.ids, "bodies": b.bodies, "excess": b.excess})
	return fault.Wrap(err, "write to %s", table)
}
