package outbox

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// Removal is the result of one step of a walk through the table, in the order of ids.
type Removal struct {
	Walked    int    // rows that were read
	Removed   int    // rows that were deleted
	Unchanged int    // rows that were to be deleted and still exist: a trigger prevents it
	Last      string // id of the last row that was read: the next step begins behind it
	// End says that no row behind Last is old enough: there is none, or the ids are ULIDs, which say when
	// each row was made.
	End bool
}

// RemovePublished reads the next limit rows behind the id after, and removes those that were published
// longer than age ago. A row stays if the application holds it locked, if an outcome waits to be written to
// it, or if it is being published again.
//
// It walks by id since there is no index on status or published_at: with one, marking a row published could
// not stay on its page (HOT). The limit is in the text of the statement, so that no plan takes it for a
// tenth of the table, and the ids are an array, which is looked up in the index whatever the planner
// believes of the sizes. One statement is a short transaction, which holds up neither writers nor vacuum,
// and SKIP LOCKED never waits for the application.
func (t Table) RemovePublished(ctx context.Context, conn *pgx.Conn, after string, age time.Duration, limit int) (Removal, error) {
	var r Removal
	var last, final made
	var cutoff time.Time
	err := conn.QueryRow(ctx, t.buildRemoval(after, limit), pgx.NamedArgs{"after": after, "age": age, "slot": t.Slot}).
		Scan(&r.Walked, &r.Removed, &r.Unchanged, &cutoff, &last.id, &last.at, &final.id, &final.at)
	switch {
	case errors.Is(err, pgx.ErrNoRows): // nothing is behind after
		return Removal{Last: after, End: true}, nil
	case err != nil:
		return r, fmt.Errorf("remove published rows of %s: %w", t, err)
	}
	r.Last = last.id
	r.End = r.Walked < limit || noneOlder(last, final, cutoff)
	return r, nil
}

// removalSQL is the statement of RemovePublished. Its parts are:
//   - walked: the rows that this step examines.
//   - waiting: those of them whose outcome still waits in outbox_relay_leftovers.
//   - old: those that may be removed, which it locks.
//   - removed: those that Postgres did delete.
//   - last and final: the step's last row and the table's last row, for noneOlder.
const removalSQL = `with {first lock},
	walked as materialized (
		select {key} as id, ({known id}) collate "default" as known, {created at} as created_at
		from {table} e where {follows} order by {key} limit {limit}),
	waiting as (select l.id from (select known from walked where {may wait} offset 0) w,
		lateral (select id from {leftovers} where slot = @slot and id = w.known and waiting offset 0) l),
	old as materialized (select {key} as id from {table} e where {key} = any (array(select id from walked))
			and {marker} = 'published' and {retained since} < now() - @age::interval
			and ({known id}) collate "default" <> all (array(select id from waiting))
			and not exists (select from {batches} b, unnest(b.ids[b.done + 1:]) as u(id) where u.id = {known id})
		for update of e skip locked),
	removed as (delete from {table} e where {key} = any (array(select id from old)) returning 1),
	final as materialized (select {key} as id, {created at} as created_at from {table} e order by {key} desc limit 1)
	select (select count(*) from walked), (select count(*) from removed), (select count(*) from old) - (select count(*) from removed),
		now() - @age::interval, last.id::text, coalesce(last.created_at, 'epoch'), final.id::text, coalesce(final.created_at, 'epoch')
	from (select id, created_at from walked order by id desc limit 1) last, final`

// buildRemoval fills in the names and expressions of removalSQL.
func (t Table) buildRemoval(after string, limit int) string {
	m := t.Mapping()
	deleting := m
	deleting.Deletes = true
	leftovers := t.Kept("outbox_relay_leftovers")
	return strings.NewReplacer(
		"{table}", t.String(),
		"{leftovers}", leftovers,
		"{batches}", t.Kept("outbox_relay_batches"),
		"{first lock}", deleting.LockFirst("first_lock", "published", ""),
		"{key}", m.Key(),
		"{known id}", t.Known(m.ID()),
		"{created at}", m.FiniteCreation(),
		"{marker}", m.Marker(),
		"{retained since}", m.RetainedSince(),
		"{follows}", t.followsInWalk(after),
		"{may wait}", postgres.MayBeAmong("known", `select l.id from `+leftovers+` l where l.slot = @slot`),
		"{limit}", strconv.Itoa(limit),
	).Replace(removalSQL)
}

// followsInWalk returns the condition that the row e comes after the id in @after. The empty id is before all.
func (t Table) followsInWalk(after string) string {
	if after == "" {
		return "@after::text = ''"
	}
	m := t.Mapping()
	return m.Key() + " > @after::text::" + m.KeyType()
}

// NextID returns the first id behind after, in the order of the walk; pgx.ErrNoRows: there is none.
func (t Table) NextID(ctx context.Context, conn *pgx.Conn, after string) (id string, err error) {
	err = conn.QueryRow(ctx, `select `+t.ID("e")+` from `+t.String()+` e where `+t.followsInWalk(after)+` order by `+t.Mapping().Key()+` limit 1`,
		pgx.NamedArgs{"after": after}).Scan(&id)
	return id, fault.Wrap(err, "read the next id of %s", t)
}

// TimePartitioned reports whether the table is partitioned by range of one column that is a time. Old rows
// are then removed with their partition.
func (t Table) TimePartitioned(ctx context.Context, conn *pgx.Conn) (bool, error) {
	var yes bool
	err := conn.QueryRow(ctx, `select exists (select from pg_catalog.pg_partitioned_table p
		join pg_catalog.pg_attribute a on a.attrelid = p.partrelid and a.attnum = p.partattrs[0]
		where p.partrelid = pg_catalog.to_regclass($1) and p.partstrat = 'r' and p.partnatts = 1
			and a.atttypid in ('timestamptz'::regtype, 'timestamp'::regtype, 'date'::regtype))`, t.String()).Scan(&yes)
	return yes, fault.Wrap(err, "check how %s is partitioned", t)
}

// DropPartitions drops the partitions whose time ended longer than age ago and whose rows were all
// published longer ago than that. It returns their names. A partition that is in use stays, and Postgres
// sends a notice about it. A function that migrate makes does it with the rights of the table's owner, so
// that the relay's role need not have them.
func (t Table) DropPartitions(ctx context.Context, conn *pgx.Conn, age time.Duration) ([]string, error) {
	rows, _ := conn.Query(ctx, `select `+t.own("outbox_relay_drop_partitions")+`($1::text::regclass, $2::pg_catalog.interval)`, t.String(), age)
	names, err := pgx.CollectRows(rows, pgx.RowTo[string])
	return names, fault.Wrap(err, "drop partitions of %s", t)
}

// UsedBy returns the virtual ids of the transactions that have a lock on the table.
func (t Table) UsedBy(ctx context.Context, conn *pgx.Conn) ([]string, error) {
	rows, _ := conn.Query(ctx, `select virtualtransaction from pg_catalog.pg_locks where relation = pg_catalog.to_regclass($1) and granted
		and database = `+postgres.DatabaseOID, t.String())
	transactions, err := pgx.CollectRows(rows, pgx.RowTo[string])
	return transactions, fault.Wrap(err, "look who uses %s", t)
}

// made is when a row was made: its id, and its created_at.
type made struct {
	id string
	at time.Time
}

// noneOlder reports whether every row from last to final, the table's last one, was made after the cutoff.
// That is known where both ids are ULIDs behind the same prefix: all ids between them are ULIDs with that
// prefix, too, and sort by their time. Of other ids nothing is known.
func noneOlder(last, final made, cutoff time.Time) bool {
	prefix, at, ok := last.ulid()
	common, _, also := final.ulid()
	return ok && also && prefix == common && at.After(cutoff)
}

// crockford is the alphabet of ULIDs, in the order of their values, which is also that of every collation.
const crockford = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"

// A ULID has 26 characters, of which the first 10 are milliseconds since 1970, 5 bits each.
const ulidLength, ulidTimeLength = 26, 10

// ulid splits the id into a prefix and the time in the ULID behind it. An id that only looks like one is
// recognized by created_at, which is at most longestTransaction away from the time in a real one.
func (m made) ulid() (prefix string, at time.Time, ok bool) {
	prefix, at, ok = ulid(m.id)
	return prefix, at, ok && at.Sub(m.at).Abs() < longestTransaction
}

// ulid splits an id into a prefix and the time in the ULID behind it. ok is false where the last 26
// characters can't be one.
func ulid(id string) (prefix string, at time.Time, ok bool) {
	split := len(id) - ulidLength
	if split < 0 {
		return "", at, false
	}
	prefix, text := id[:split], id[split:]
	var ms int64
	for i := range len(text) {
		value := strings.IndexByte(crockford, text[i])
		if value < 0 {
			return "", at, false
		}
		if i < ulidTimeLength {
			ms = ms<<5 | int64(value)
		}
	}
	return prefix, time.UnixMilli(ms), true
}
