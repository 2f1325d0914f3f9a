package dev

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/base/devname"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/replication"
	"outbox-relay/sink"
)

// database is dev's own connection to Postgres. It holds an advisory lock, so one dev at a time uses the slot.
type database struct {
	conn    *pgx.Conn
	name    string
	system  string       // the cluster's identifier
	table   outbox.Table // with dev's slot
	runSlot string       // the slot that `run` would use
}

// openDatabase connects, and takes the lock, for which it waits at most for patience.
func openDatabase(ctx context.Context, c relay.Config, patience time.Duration) (*database, error) {
	url, err := c.Postgres()
	if err != nil {
		return nil, err
	}
	conn, err := endpoints.ConnectCommand(ctx, url, map[string]string{"application_name": "outbox-relay dev", "jit": "off"})
	switch {
	case err != nil && isLoginRefused(err):
		return nil, err
	case err != nil:
		return nil, absentError{err}
	}
	db := &database{conn: conn, table: c.Table, runSlot: c.Table.Slot}
	if err := db.lock(ctx, patience); err != nil {
		_ = conn.Close(ctx)
		return nil, err
	}
	return db, nil
}

// isLoginRefused reports whether a failure to connect comes from a running Postgres that doesn't let the role in.
func isLoginRefused(err error) bool {
	return fault.Of(err).Remedy == fault.AllowSupportedLogin ||
		postgres.HasCode(err, pgerrcode.InvalidPassword, pgerrcode.InvalidAuthorizationSpecification, pgerrcode.InsufficientPrivilege)
}

// lock names the slot and the connection, and takes the lock.
func (db *database) lock(ctx context.Context, patience time.Duration) error {
	if !postgres.SessionOf(db.conn.PgConn()).IsOwn { // other clients would inherit the name and the lock
		return endpoints.ExplainConnect(postgres.ErrSharedSession)
	}
	err := db.conn.QueryRow(ctx, `select pg_catalog.current_database(), system_identifier::text from pg_catalog.pg_control_system()`).Scan(&db.name, &db.system)
	if err != nil {
		return fmt.Errorf("identify server: %w", err)
	}
	db.table.Slot = devname.Slot(db.name, db.runSlot)
	began := time.Now()
	return wait.Until(ctx, lookPause, func() (bool, error) {
		isLocked, err := postgres.Value[bool](ctx, db.conn, `select pg_catalog.pg_try_advisory_lock(pg_catalog.hashtextextended($1, 0))
			from pg_catalog.set_config('application_name', $1, false)`, db.table.Slot)
		if err == nil && !isLocked && time.Since(began) >= patience {
			return false, &fault.Error{What: "another `outbox-relay dev` is running on database " + db.name, Remedy: "stop it, or give each dev a database of its own"}
		}
		return isLocked, err
	})
}

// key identifies the outbox. It stays the same if the table or the database is recreated.
func (db *database) key() string {
	return db.system + " " + postgres.Quote(db.name, db.table.Schema, db.table.Name)
}

const secretTable = "outbox_relay_secret"

// snapshot is the state of the database at one look.
type snapshot struct {
	system, database string // the cluster's identifier, and the database's OID
	tableName        string
	table            string // the OID of the first table; empty: it doesn't exist
	otherTables      string // those of the additional tables
	publication      string // its OID
	hasSlot          bool
	hasOtherRelay    bool   // there is a checkpoint that is not dev's
	ownTables        string // the OIDs of the tables of checkpoints and secret; empty: one is missing
	secret           string // its row as JSON; empty: there is none
	checkpoint       string // dev's row as JSON; empty: there is none
}

func (db *database) readSnapshot(ctx context.Context) (snapshot, error) {
	now := snapshot{system: db.system, tableName: db.table.String()}
	tables, err := db.listTables(ctx)
	if err != nil {
		return now, err
	}
	checkpoints := db.table.Kept(postgres.CheckpointsTable)
	secret := db.table.Kept(secretTable)
	err = db.conn.QueryRow(ctx, `select d.oid::text, coalesce(pg_catalog.to_regclass(($1::text[])[1])::oid::text, ''),
			array(select pg_catalog.to_regclass(unnest(($1::text[])[2:]))::oid)::text,
			coalesce(p.oid::text, ''), exists (select from pg_catalog.pg_replication_slots where slot_name = $3),
			coalesce(pg_catalog.to_regclass($4)::oid::text || ' ' || pg_catalog.to_regclass($5)::oid::text, '')
		from pg_catalog.pg_database d left join pg_catalog.pg_publication p on p.pubname = $2 where d.datname = pg_catalog.current_database()`,
		tables, db.table.Publication, db.table.Slot, checkpoints, secret).
		Scan(&now.database, &now.table, &now.otherTables, &now.publication, &now.hasSlot, &now.ownTables)
	if err == nil && now.ownTables != "" {
		err = db.conn.QueryRow(ctx, `select coalesce((select pg_catalog.to_jsonb(c)::text from `+checkpoints+` c where slot = $1), ''),
			exists (select from `+checkpoints+` where not starts_with(slot, $2))`, db.table.Slot, devname.SlotPrefix).Scan(&now.checkpoint, &now.hasOtherRelay)
	}
	if err == nil && now.ownTables != "" { // in a statement of its own, which can't deadlock with a TRUNCATE of both tables
		now.secret, err = postgres.Value[string](ctx, db.conn, `select coalesce((select pg_catalog.to_jsonb(s)::text from `+secret+` s limit 1), '')`)
	}
	return now, fault.Wrap(err, "read the state of database %s", db.name)
}

// listTables returns the quoted names of the outbox's tables, the first one first. Not all of them must exist.
func (db *database) listTables(ctx context.Context) (names []string, err error) {
	tables, err := db.table.ToMigrate(ctx, db.conn)
	for _, t := range tables {
		names = append(names, t.String())
	}
	return names, err
}

// describeChange says why the slot of an earlier snapshot is of no use any more; empty: it still is.
func (now snapshot) describeChange(before snapshot) string {
	switch {
	case before.database == "":
		return ""
	case now.system != before.system:
		return "Postgres was replaced"
	case now.database != before.database:
		return "the database was recreated"
	case now.table != before.table:
		return "table " + now.tableName + " was dropped"
	case now.publication != before.publication:
		return "the publication was dropped"
	case before.hasSlot && !now.hasSlot:
		return "the slot was dropped"
	}
	return ""
}

// dropRelay drops dev's slot and its rows in the relay's tables.
func (db *database) dropRelay(ctx context.Context) error {
	var slot *replication.Slot
	err := wait.Until(ctx, 10*time.Millisecond, func() (_ bool, err error) {
		if slot, err = replication.FindSlot(ctx, db.conn, db.table.Slot); err != nil || slot == nil || !slot.Active {
			return true, err
		}
		// The relay has ended. Its walsender may not have noticed, above all while it waits to create the slot.
		_, err = db.conn.Exec(ctx, `select pg_catalog.pg_terminate_backend(active_pid) from pg_catalog.pg_replication_slots where slot_name = $1`, db.table.Slot)
		return false, err
	})
	if err == nil && slot != nil { // first, since a lock on a table must not keep the slot
		_, err = db.conn.Exec(ctx, `select pg_catalog.pg_drop_replication_slot($1)`, db.table.Slot)
	}
	if err != nil {
		return fmt.Errorf("drop slot %s: %w", db.table.Slot, err)
	}
	return db.deleteRows(ctx)
}

// deleteRows deletes dev's rows. That locks several tables, so it gives way to a cleaner as the relay does, and tries again.
func (db *database) deleteRows(ctx context.Context) error {
	if _, err := db.conn.Exec(ctx, postgres.LimitLockWaits); err != nil {
		return fmt.Errorf("limit waits for locks: %w", err)
	}
	err := postgres.RetryLocked(ctx, postgres.NoLockLimit, func() error {
		_, err := checkpoint.NewStore(db.conn, db.table).Drop(ctx, checkpoint.Remains{}, false)
		return err
	})
	_, resetErr := db.conn.Exec(ctx, `reset lock_timeout`)
	return cmp.Or(err, resetErr)
}

// explainSlotLeft adds the remedy to an error of the clean-up. A database that is gone has no slot.
func explainSlotLeft(err error) error {
	if err == nil || postgres.HasCode(err, pgerrcode.InvalidCatalogName) {
		return nil
	}
	sql := "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE starts_with(slot_name, '" + devname.SlotPrefix + "') AND NOT active"
	return &fault.Error{What: "dev may have left its slot, which holds WAL: " + fault.Of(err).What, Remedy: "start and stop dev again, or " + sql, SQL: sql}
}

func (db *database) restoreSecret(ctx context.Context, row string) error {
	table := db.table.Kept(secretTable)
	_, err := db.conn.Exec(ctx, `insert into `+table+` select * from pg_catalog.jsonb_populate_record(null::`+table+`, $1::jsonb)`, row)
	return fault.Wrap(err, "write %s", table)
}

// restoreCheckpoint inserts a copy of the checkpoint. The relay then continues as after a crash, and sends nothing twice. If it
// has confirmed events since the copy was made, the checkpoint passes their messages.
func (db *database) restoreCheckpoint(ctx context.Context, row string, s *stream) error {
	table := db.table.Kept(postgres.CheckpointsTable)
	var sequence uint64
	var text string
	err := db.conn.QueryRow(ctx, `select ($1::jsonb ->> 'stream_sequence')::bigint, confirmed_flush_lsn::text from pg_catalog.pg_replication_slots where slot_name = $2`,
		row, db.table.Slot).Scan(&sequence, &text)
	if err != nil {
		return fmt.Errorf("read slot %s: %w", db.table.Slot, err)
	}
	confirmed, err := postgres.ParseLSN(text)
	if err != nil {
		return err
	}
	passed, err := s.findLastBefore(ctx, sequence, confirmed)
	if err != nil {
		return err
	}
	_, err = db.conn.Exec(ctx, `insert into `+table+` select restored.* from pg_catalog.jsonb_populate_record(null::`+table+`, $1::jsonb) as c,
		pg_catalog.jsonb_populate_record(c, pg_catalog.jsonb_build_object('confirmed_lsn', greatest(c.confirmed_lsn, $2::text::pg_lsn),
			'stream_sequence', $3::bigint, 'message_id', case when c.stream_sequence = $3 then c.message_id end)) as restored`, row, text, passed)
	return fault.Wrap(err, "write %s", table)
}

// continueAfter moves the checkpoint to the end of a new stream.
func (db *database) continueAfter(ctx context.Context, s sink.Stream) error {
	store := checkpoint.NewStore(db.conn, db.table)
	if _, err := store.Claim(ctx); err != nil {
		return err
	}
	return store.ContinueAfter(ctx, s.Last, s.Created)
}
