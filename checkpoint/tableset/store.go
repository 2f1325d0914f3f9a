package tableset

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// record is the checkpoint's roster, with the facts that decide whether it may change.
type record struct {
	roster      Roster // nil: none was recorded in this database
	follows     follows
	history     history
	database    string            // see postgres.CheckpointDatabase; empty: there is no checkpoint
	written     provenance.Moment // when the checkpoint's row was last written
	stream      string
	unrecorded  bool          // the stream may have events after the checkpoint
	fingerprint string        // of the publication: see outbox.State
	confirmed   pglogrepl.LSN // of the slot
	walEnd      pglogrepl.LSN
	waiting     []string // prefixes of the leaving tables that have outcomes waiting for their rows
}

// hasLeft reports whether the relay is done with a leaving table.
func (r record) hasLeft(e Entry) bool {
	return e.LeavesAt != 0 && e.LeavesAt <= r.confirmed && (e.Dropped || !slices.Contains(r.waiting, e.Name.Prefix()))
}

// readRecord ignores the roster of a restored dump.
func readRecord(ctx context.Context, conn *pgx.Conn, first outbox.Table) (r record, err error) {
	var xmin uint32
	err = conn.QueryRow(ctx, `select tables -> `+postgres.CheckpointDatabase+` as roster, coalesce(nullif(follows, 'null'), '{}'),
			unrecorded_bound > 0, coalesce(publication_state, ''),
			coalesce((select confirmed_flush_lsn from pg_catalog.pg_replication_slots where slot_name = c.slot), '0/0')::text, pg_catalog.pg_current_wal_insert_lsn()::text,
			facts, stream, `+postgres.CheckpointDatabase+`,
			updated_at, c.xmin, pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())::text::bigint
		from `+first.Kept("outbox_relay_checkpoints")+` c`+postgres.WhereSlot("$1"), first.Slot).
		Scan(&r.roster, &r.follows, &r.unrecorded, &r.fingerprint, &r.confirmed, &r.walEnd,
			&r.history, &r.stream, &r.database, &r.written.At, &xmin, &r.written.XID)
	if errors.Is(err, pgx.ErrNoRows) {
		return r, nil
	}
	r.written.XID -= int64(uint32(r.written.XID) - xmin) // the row has only the lower half of its transaction's id
	var leaving []string
	for _, e := range r.roster {
		if e.LeavesAt != 0 {
			leaving = append(leaving, e.Name.Prefix())
		}
	}
	if err == nil && leaving != nil {
		err = conn.QueryRow(ctx, `select array(select prefix from unnest($2::text[]) as prefix where exists (
			select from `+first.Kept("outbox_relay_leftovers")+` where slot = $1 and waiting and starts_with(id, prefix)))`, first.Slot, leaving).Scan(&r.waiting)
	}
	return r, fault.Wrap(err, "read the tables of slot %s", first.Slot)
}

// ReadRoster returns the roster that the relay has recorded last; nil: it has only one table.
func ReadRoster(ctx context.Context, conn *pgx.Conn, first outbox.Table) (Roster, error) {
	r, err := readRecord(ctx, conn, first)
	return r.roster, err
}

// replaceRoster writes the roster, and gives the stored ids of renamed tables their new prefixes. Outcomes for a
// dropped table (after is null) stop waiting, since another table can get its name and its ids. ORDER BY has all
// leftovers deleted before one is inserted, so two tables can swap names. Older checkpoints go if ids change.
const replaceRoster = `with changed as (update {checkpoints} c set tables = pg_catalog.jsonb_build_object(` + postgres.CheckpointDatabase + `, @roster::jsonb)
		where slot = @slot and epoch = @epoch returning slot),
	renames as (select r.* from changed, unnest(@old::text[], @new::text[]) as r(before, after)),
	moved as (delete from {leftovers} l using renames r where l.slot = @slot and l.waiting and starts_with(l.id, r.before) returning l as whole, l.id, l.outcome, r.*),
	leftovers as (insert into {leftovers} select r.* from moved, pg_catalog.jsonb_populate_record(whole,
			pg_catalog.jsonb_build_object('id', {renamed}, 'waiting', after is not null, 'refused', null, 'refused_at', null)) as r
		where after is not null or moved.outcome = 'failed' order by r.id on conflict do nothing),
	batch as (update {batches} {rename ids}),
	backlog as (update {backlog} {rename ids}),
	recent as (update {recent} set ids = array(select {renamed or null} from unnest(ids) with ordinality as u(id, place) left join renames on starts_with(id, before) order by place)
		where slot = @slot and exists (select from renames) and exists (select from unnest(ids) as id join renames on starts_with(id, before))),
	lost as (update {lost} set id = {renamed or null} from renames where slot = @slot and starts_with(id, before)),
	older as (delete from {history} h using changed where h.slot = changed.slot and @differs::bool)
	select exists (select from changed)`

const (
	renamedID = `coalesce(after || substr(id, length(before) + 1), id)`
	// renamedOrNullID is for the lists of sent messages, in which a dropped table's ids become null.
	renamedOrNullID = `case when before is null then id else after || substr(id, length(before) + 1) end`
	renameIDs       = `set ids = array(select ` + renamedID + ` from unnest(ids) with ordinality as u(id, place) left join renames on starts_with(id, before) order by place)
		where slot = @slot and exists (select from renames where after is not null)`
)

// writeRoster replaces the recorded roster if the epoch still holds.
func writeRoster(ctx context.Context, conn *pgx.Conn, first outbox.Table, epoch int64, was, next Roster) error {
	var before []string
	var after []*string
	for oid, old := range was {
		switch e, stays := next[oid]; {
		case e.Dropped && !old.Dropped:
			before = append(before, old.Name.Prefix())
			after = append(after, nil)
		case stays && !e.Left && e.Name != old.Name:
			before = append(before, old.Name.Prefix())
			after = append(after, new(e.Name.Prefix()))
		}
	}
	words := []string{"{renamed}", strings.ReplaceAll(renamedID, "id", "moved.id"), "{rename ids}", renameIDs, "{renamed or null}", renamedOrNullID}
	for _, own := range outbox.OwnTables {
		words = append(words, "{"+strings.TrimPrefix(own, "outbox_relay_")+"}", first.Kept(own))
	}
	claimed, err := postgres.Value[bool](ctx, conn, strings.NewReplacer(words...).Replace(replaceRoster), pgx.NamedArgs{"roster": next, "slot": first.Slot, "epoch": epoch,
		"old": before, "new": after, "differs": was != nil && !maps.Equal(was.decodedNames(), next.decodedNames())})
	if err == nil && !claimed {
		err = checkpoint.ErrSuperseded
	}
	return fault.Wrap(err, "record the tables of slot %s", first.Slot)
}
