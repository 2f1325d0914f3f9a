package checkpoint

import (
	"context"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/base/seqset"
)

// A refill sends the messages in outbox_relay_lost again. It begins when no event after the checkpoint is in the stream, and nothing
// else is sent until it is finished. Each step of the checkpoint removes the messages that it covers from that table. So after a
// crash, only the table's first messages can be after the checkpoint in the stream.

// IsRefilling reports whether the checkpoint has an unfinished refill.
func IsRefilling(cp record.Checkpoint) bool { return cp.Format == refillFormat }

// Loss describes the messages that a stream has lost.
type Loss struct {
	// Lost has the lost sequences up to Sequence. Listed messages after Sequence are lost, too.
	Lost seqset.Set
	// Deleted and Server are as in LossCheck.
	Deleted seqset.Set
	Server  string
	// Sequence is where the checkpoint moves. It goes back if the stream does. It goes forward past lost messages that were not
	// recorded yet, whose events are still in the slot.
	Sequence uint64
}

// beginRefill follows the update of the checkpoint. All its expressions see the list as it was before.
const beginRefill = `,
	copied as (insert into {lost} (slot, refill, sequence, id, run, version)
		select r.slot, @epoch, m.sequence, m.id, m.run, m.version from changed, ` + recentMessages + `
		where r.slot = changed.slot and (r.last_sequence > @sequence or @missing::text::int8multirange && ` + recentSpan + `)
			and (m.sequence > @sequence or m.sequence <@ @missing::text::int8multirange) and not m.sequence <@ r.lost
		on conflict do nothing),
	holes as (insert into {lost} (slot, refill, sequence, run)
		select r.slot, @epoch, emptied, '` + record.HoleRun + `' from changed, {recent} r, unnest(r.lost * ` + recentSpan + `) as hole,
			pg_catalog.generate_series(greatest(lower(hole), @sequence + 1), upper(hole) - 1) as emptied
		where r.slot = changed.slot and r.last_sequence > @sequence on conflict do nothing),
	unlisted as (delete from {recent} r using changed where r.slot = changed.slot and first_sequence > @sequence),
	marked as (update {recent} r set last_sequence = least(last_sequence, @sequence),
			lost = lost + @missing::text::int8multirange * ` + recentSpan + `, deleted = deleted + @deleted::text::int8multirange * ` + recentSpan + `
		from changed where r.slot = changed.slot and first_sequence <= @sequence
			and (last_sequence > @sequence or (@missing::text::int8multirange + @deleted::text::int8multirange) && ` + recentSpan + `)),
	passed as (insert into {recent} (slot, first_sequence, last_sequence, sequences, lost)
		select slot, @before + 1, @sequence, '{}', pg_catalog.int8multirange(pg_catalog.int8range(@before, greatest(@before, @sequence), '(]'))
		from changed where @sequence > @before::bigint on conflict do nothing),
	older as (delete from {history} h using changed where h.slot = changed.slot)`

// BeginRefill copies the lost messages to outbox_relay_lost and moves the checkpoint's sequence, in one statement. cp is the claimed
// checkpoint. BeginRefill deletes the older checkpoints: going back to one would skip the refill's messages, which don't come from the slot.
func (s *Store) BeginRefill(ctx context.Context, cp record.Checkpoint, loss Loss) error {
	s.isRefilling = true
	return s.change(ctx, "record lost messages in the", `format = `+s.formatSQL()+`, stream_sequence = @sequence, stream_server = @server,
			message_id = case when stream_sequence = @sequence and not stream_sequence <@ @missing::text::int8multirange then message_id end`, beginRefill,
		pgx.NamedArgs{"before": cp.Sequence, "sequence": loss.Sequence, "server": loss.Server, "missing": loss.Lost.String(), "deleted": loss.Deleted.String()})
}

// EndRefill records that outbox_relay_lost has no message left.
func (s *Store) EndRefill(ctx context.Context) error {
	s.isRefilling = false
	return s.change(ctx, "end the refill of the", `format = `+s.formatSQL(), ``, pgx.NamedArgs{})
}

// ReplaceWithHole makes the refill only fill the sequence of a lost message.
func (s *Store) ReplaceWithHole(ctx context.Context, lost record.LostMessage) error {
	return s.change(ctx, "give up a lost message of the", `updated_at = now()`, `,
		emptied as (update {lost} l set id = null, run = '`+record.HoleRun+`', version = null from changed
			where l.slot = changed.slot and refill = @refill and sequence = @sequence)`,
		pgx.NamedArgs{"refill": lost.Refill, "sequence": lost.Former.Sequence})
}

// AbandonRefill removes the lost messages from a sequence on, and moves the checkpoint's sequence to the last of them. The stream then
// ends below the checkpoint, and no list covers the difference.
//
// The store gives up its claim, since the session's next step would move the sequence back.
func (s *Store) AbandonRefill(ctx context.Context, from uint64) error {
	defer func() { s.epoch = 0 }()
	return s.change(ctx, "abandon the refill of the", `message_id = null,
			stream_sequence = greatest(stream_sequence, (select max(sequence) from {lost} where slot = @slot))`, `,
		abandoned as (delete from {lost} l using changed where l.slot = changed.slot and sequence >= @from)`, pgx.NamedArgs{"from": from})
}

// ListLost returns up to limit messages that the refill sends next. They all have the same Refill.
func (s *Store) ListLost(ctx context.Context, limit int) ([]record.LostMessage, error) {
	rows, _ := s.conn.Query(ctx, s.sql(`select sequence, coalesce(id, ''), coalesce(run, ''), coalesce(version, '') as lost_version, refill from {lost}
		where slot = $1 and refill = (select max(refill) from {lost} where slot = $1) order by sequence limit $2`), s.table.Slot, limit)
	messages, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (m record.LostMessage, err error) {
		m.Former, err = scanMessage(row, &m.Refill)
		return m, err
	})
	return messages, s.explain("read the lost messages of the", err)
}

// ListAllLost returns up to limit messages that wait in any refill, after the given number of them.
func (s *Store) ListAllLost(ctx context.Context, offset, limit int) ([]record.Message, error) {
	rows, _ := s.conn.Query(ctx, s.sql(`select sequence, coalesce(id, ''), coalesce(run, ''), coalesce(version, '') as any_lost_version from {lost}
		where slot = $1 order by refill, sequence offset $2 limit $3`), s.table.Slot, offset, limit)
	messages, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (record.Message, error) { return scanMessage(row) })
	return messages, s.explain("read the lost messages of the", err)
}

// CountLost returns how many messages wait for the refill, and the highest of their former sequences.
func (s *Store) CountLost(ctx context.Context) (messages int, lastSequence uint64, err error) {
	err = s.row(ctx, `select count(*) as lost_messages, coalesce(max(sequence), 0) from {lost} where slot = $1`, s.table.Slot).Scan(&messages, &lastSequence)
	return messages, lastSequence, s.explain("count the lost messages of the", err)
}

// stepRefill removes the messages that a step has sent again or given up. It deletes older checkpoints, as beginRefill does.
const stepRefill = `,
	refilled as (delete from {lost} where slot = @slot and refill = @refill and sequence between @refill_first and @refill_last
		and exists (select from advanced)),
	outdated as (delete from {history} where slot = @slot and exists (select from advanced))`

// isRefillStep reports whether the items belong to a refill. Such items are never recorded together with others.
func isRefillStep(items []tracker.Item) bool { return len(items) > 0 && items[0].Refill != nil }

func (q *statement) addRefillStep(items []tracker.Item) {
	first := items[0].Refill.Lost
	q.text += q.store.sql(stepRefill)
	q.args["refill"] = first.Refill
	q.args["refill_first"] = first.Former.Sequence
	q.args["refill_last"] = items[len(items)-1].Refill.Lost.Former.Sequence
}
