package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
)

// Backlog is the rows that do not come out of the slot: those that were pending before it was made, or that
// it has missed. Their ids are read in one snapshot, which ends with the reading. A snapshot held for as
// long as publishing takes would keep Postgres from vacuuming the whole database.
type Backlog struct {
	table Table
	conn  *pgx.Conn // its own; closing it ends the snapshot

	// What is left out: rows that were done, or that come out of the slot.
	After   string          // this id, and every one before it; empty: none
	Known   map[string]bool // ids that have an outcome, or come out of the slot
	Retried map[string]int  // ids, where the row's retried_attempts is still this number

	Scheduled bool // rows that aren't due are part of it, too

	unread []string // those of several tables that were locked, gone or not granted: their rows are missing

	left []Table  // whose rows are still to be read, the first one being read
	rows pgx.Rows // of the first of these; nil: reading has not begun
}

// OpenBacklog begins a transaction. Take or the first query takes its snapshot. The session must have no timeouts.
func (t Table) OpenBacklog(ctx context.Context, conn *pgx.Conn) (*Backlog, error) {
	if _, err := conn.Exec(ctx, `begin isolation level repeatable read, read only; `+postgres.LimitLockWaits); err != nil {
		return nil, fmt.Errorf("begin to read the backlog of %s: %w", t, err)
	}
	return &Backlog{table: t, conn: conn, left: t.All(), Known: map[string]bool{}, Retried: map[string]int{}}, nil
}

// LimitTo leaves out the rows of all tables but those with these OIDs. Call it before Next.
func (b *Backlog) LimitTo(oids []uint32) {
	b.left = slices.DeleteFunc(b.left, func(t Table) bool { return !slices.Contains(oids, t.Layout.OID) })
}

// ListUnread returns the names of the tables whose rows Next has left out, since they were locked, gone or not granted.
func (b *Backlog) ListUnread() []string { return b.unread }

// Close ends the snapshot and closes the connection. It does nothing for nil, or a second time.
func (b *Backlog) Close() {
	if b == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = b.conn.Close(ctx)
}

// ErrSnapshotGone says that the session which exported a snapshot has ended.
var ErrSnapshotGone = errors.New("the exported snapshot is gone")

// Take adopts the snapshot that was exported when the slot was created: what it sees does not come out of
// the slot, and what it does not see does. The error is ErrSnapshotGone if Postgres has ended the session that
// created the slot, for example since the server crashed.
func (b *Backlog) Take(ctx context.Context, exported string) error {
	if _, err := b.conn.Exec(ctx, `set transaction snapshot '`+exported+`'`); err != nil {
		// Postgres 15 and 16 call the snapshot an invalid parameter, and later ones an undefined object.
		if postgres.HasCode(err, pgerrcode.InvalidParameterValue, pgerrcode.UndefinedObject) {
			err = fmt.Errorf("%w: %w", ErrSnapshotGone, err)
		}
		return fmt.Errorf("take over the snapshot of slot %s: %w", b.table.Slot, err)
	}
	return nil
}

// Snapshot returns the snapshot in which the backlog is read.
func (b *Backlog) Snapshot(ctx context.Context) (Snapshot, error) {
	var text string
	if err := b.conn.QueryRow(ctx, `select pg_catalog.pg_current_snapshot()::text`).Scan(&text); err != nil {
		return Snapshot{}, fmt.Errorf("read the backlog of %s: %w", b.table, err)
	}
	return ParseSnapshot(text)
}

// Next reads the next ids, at most limit, in the order of the rows. They are of one table. An empty result: all were read.
func (b *Backlog) Next(ctx context.Context, limit int) ([]string, error) {
	for len(b.left) > 0 {
		ids, err := b.nextWhenUnlocked(ctx, limit)
		if b.table.Several() && postgres.IsTableUnreadable(err) {
			b.unread = append(b.unread, b.left[0].String())
			err = nil
		}
		if err != nil || len(ids) > 0 {
			return ids, err
		}
		if err := b.releaseTable(ctx); err != nil { // Postgres has no room for the locks of all tables and partitions
			return nil, err
		}
		b.left = b.left[1:]
	}
	return nil, nil
}

// FindLastWriters returns the transaction that has written the last row to backfill of each table. It leaves out a table without such
// rows, and one whose xmin the role may not read. Call it before Next, which then still returns all ids.
func (b *Backlog) FindLastWriters(ctx context.Context) (writers []uint32, _ error) {
	tables := b.left
	defer func() {
		b.left = tables
		b.unread = nil
	}()
	lastIDs := map[uint32]string{}
	for {
		ids, err := b.Next(ctx, CensusNewest)
		if err != nil {
			return nil, err
		}
		if len(ids) == 0 {
			break
		}
		table, id := b.table.Identify(ids[len(ids)-1])
		lastIDs[table] = id
	}
	for _, table := range tables {
		m := table.Mapping()
		id, hasRows := lastIDs[table.Layout.OID]
		if !hasRows || m.NoSystemColumns {
			continue
		}
		found, err := b.readWriter(ctx, m, id)
		if err != nil {
			return nil, fmt.Errorf("read the backlog of %s: %w", table, err)
		}
		writers = append(writers, found...)
	}
	return writers, nil
}

// readWriter returns the xmin of a row, unless that is from before a wraparound. It keeps no lock.
func (b *Backlog) readWriter(ctx context.Context, m mapping.Table, id string) ([]uint32, error) {
	if _, err := b.conn.Exec(ctx, `savepoint writer`); err != nil {
		return nil, err
	}
	writers, err := postgres.Value[[]uint32](ctx, b.conn, `select array(select e.xmin from `+m.Name+` e
		where `+m.IsAmong("$1")+` and pg_catalog.age(e.xmin) >= 0) as last_writer`, m.Argument(id))
	if err != nil {
		return nil, err
	}
	_, err = b.conn.Exec(ctx, `rollback to savepoint writer; release savepoint writer`)
	return writers, err
}

// nextWhenUnlocked is next, and waits for the locks if the relay has one table. The query takes them all before its first row.
func (b *Backlog) nextWhenUnlocked(ctx context.Context, limit int) (ids []string, err error) {
	if b.table.Several() {
		return b.next(ctx, limit)
	}
	err = postgres.RetryLocked(ctx, postgres.NoLockLimit, func() (err error) {
		ids, err = b.next(ctx, limit)
		if postgres.IsLockConflict(err) {
			return cmp.Or(b.releaseTable(ctx), err)
		}
		return err
	})
	return ids, err
}

// releaseTable ends the reading of the present table, and releases its locks. The snapshot stays.
func (b *Backlog) releaseTable(ctx context.Context) error {
	b.rows = nil
	_, err := b.conn.Exec(ctx, `rollback to savepoint reading; release savepoint reading`)
	return fault.Wrap(err, "read the backlog of %s", b.left[0])
}

// next reads the next ids of the table that is being read.
func (b *Backlog) next(ctx context.Context, limit int) ([]string, error) {
	table := b.left[0]
	if b.rows == nil {
		if err := b.read(ctx, table); err != nil {
			return nil, err
		}
	}
	var ids []string
	for len(ids) < limit && b.rows.Next() {
		var id string
		if err := b.rows.Scan(&id); err != nil {
			return nil, fmt.Errorf("read the backlog of %s: %w", table, err)
		}
		ids = append(ids, table.Naming.Name(id))
	}
	switch err := b.rows.Err(); {
	case postgres.HasCode(err, pgerrcode.UntranslatableCharacter, pgerrcode.CharacterNotInRepertoire):
		return nil, table.unprintableID(err)
	case err != nil:
		return nil, fmt.Errorf("read the backlog of %s: %w", table, err)
	}
	return ids, nil
}

// ErrRewritten says that a table was rewritten after the snapshot had been taken, which sees no rows in it since. With a new
// snapshot, the backlog can be read.
var ErrRewritten = errors.New("the table was rewritten before its backlog was read")

// lock locks the table against being rewritten. That comes as late as possible: the creation of a slot waits for every
// transaction, also for one that waits for this lock, and then every insert waits for both. pg_class shows the table's files
// as of the snapshot, and pg_relation_filenode those of now.
func (b *Backlog) lock(ctx context.Context, table Table) error {
	if _, err := b.conn.Exec(ctx, `lock table `+table.String()+` in access share mode`); err != nil {
		return err
	}
	rewritten, err := postgres.Value[bool](ctx, b.conn, `select exists (select from `+postgres.TableTree("pg_catalog.to_regclass($1)")+` t, `+class+`
		where c.relkind = 'r' and c.relfilenode <> pg_catalog.pg_relation_filenode(c.oid))`, table.String())
	if err == nil && rewritten {
		err = ErrRewritten
	}
	return err
}

// read starts the query for the ids. It reads each page of the table once. GROUP BY subtracts the sets by
// sorting, which uses the disk where memory does not suffice: by hashing, a set that the statistics don't
// know could take any amount of memory, and by a join any amount of time. A waiting leftover is an outcome, so its
// row is not part of the backlog.
func (b *Backlog) read(ctx context.Context, table Table) error {
	if _, err := b.conn.Exec(ctx, `savepoint reading`); err != nil {
		return fmt.Errorf("read the backlog of %s: %w", table, err)
	}
	if err := b.lock(ctx, table); err != nil {
		return fmt.Errorf("read the backlog of %s: %w", table, err)
	}
	m, disabled := table.Mapping(), []string{"enable_indexonlyscan", "enable_bitmapscan", "enable_hashagg", "jit"}
	if m.Failures == "" { // otherwise each pending row is looked up there
		disabled = append(disabled, "enable_indexscan")
	}
	for _, way := range disabled {
		if _, err := b.conn.Exec(ctx, "set local "+way+" = off"); err != nil {
			return fmt.Errorf("read the backlog of %s: %w", table, err)
		}
	}
	known, retried, attempts := []string{}, []string{}, []int{}
	for id := range b.Known {
		known = append(known, id)
	}
	for id, n := range b.Retried {
		retried, attempts = append(retried, id), append(attempts, n)
	}
	args := pgx.NamedArgs{"known": known, "retried": retried, "attempts": attempts, "slot": b.table.Slot}
	behind := ""
	if b.After != "" {
		after := table.ordered("@after")
		at := `coalesce((select min(` + m.Rank() + `) from ` + m.Name + ` e where ` + table.order() + ` = ` + after + `), '-infinity')`
		behind, args["after"] = " and ("+m.Rank()+", "+table.InRowOrder(table.order())+") > ("+at+", "+after+")", b.After
	}
	if m.Has("due_at") && !b.Scheduled {
		behind += " and " + m.IsDueForBackfill()
	}
	var err error
	b.rows, err = b.conn.Query(ctx, `select id from (select id, min(at) as at from (
				select *, null::int as asked, false as known from (select `+m.ID()+` as id, `+m.Rank()+` as at, `+m.Attempts()+` as attempts
					from `+m.Name+` e where (`+m.State()+` = 'pending' or `+m.IsReplacement()+`)`+behind+table.sameTableGuard()+`) as pending
				union all select `+table.ownID("id")+`, null, null, null, true from unnest(@known::text[]) as k(id)
				union all select `+table.ownID("id")+`, null, null, null, true from `+table.Kept("outbox_relay_leftovers")+` where slot = @slot and waiting
				union all select `+table.ownID("id")+`, null, null, asked, false from unnest(@retried::text[], @attempts::int[]) as r(id, asked)) as mentions
			group by id having not bool_or(known) and min(attempts) <> coalesce(min(asked), -1)) as left_over
		order by at, `+table.InRowOrder(table.ordered("id")), args)
	return fault.Wrap(err, "read the backlog of %s", table)
}

// WithoutRow returns those of the ids that have no row.
func (t Table) WithoutRow(ctx context.Context, conn *pgx.Conn, ids []string) ([]string, error) {
	states, err := t.RowStates(ctx, conn, ids)
	if err != nil {
		return nil, err
	}
	var without []string
	for _, id := range ids {
		if _, there := states[id]; !there {
			without = append(without, id)
		}
	}
	return without, nil
}
