package migrations

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/pressly/goose/v3"
	"github.com/pressly/goose/v3/database"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/pgversion"
	"outbox-relay/internal/wait"
)

// lockKey is the key of the session-level advisory lock that one migration at a time holds in a database:
// outboxes in one schema share functions and tables.
const lockKey int64 = 0x6f7574626f78 // "outbox"

// Times of the migration lock, and the oldest server that the migrations work on.
const (
	lockPoll       = 200 * time.Millisecond // between two attempts to get the migration lock
	lockRest       = 3 * time.Second        // between two attempts to get locks on tables
	releaseTimeout = 5 * time.Second        // for unlocking, when the caller's context may have ended
	oldestVersion  = 150000                 // 15, as server_version_num has it
)

// Up brings the outbox t in the database of config up to date. It applies the migrations that are not
// listed yet in the version table, <table>_migrations in t's schema, each in its own transaction, and then
// has the publication publish the table. It may be called at any time, also while a relay runs, and while
// another Up does, for which it waits. It does not change config.
//
// step, if given, is called before each migration, and after the last, with the number of those that are
// done and of all that this call applies.
//
// The role must own the table, or have CREATE on the schema where the table does not exist yet, and CREATE
// on the database. An error says what to do about it.
func Up(ctx context.Context, config *pgx.ConnConfig, t Target, log *slog.Logger, step ...func(done, total int)) error {
	if err := t.check(); err != nil {
		return err
	}
	config = config.Copy()
	config.RuntimeParams["search_path"], config.RuntimeParams["client_encoding"] = postgres.Quote(t.Schema), "UTF8"
	config.RuntimeParams["lock_timeout"] = "1s" // see patiently
	db := stdlib.OpenDB(*config)
	defer db.Close()
	if err := migrate(ctx, db, t, log, step); err != nil {
		return fmt.Errorf("migrate %s: %w", t, explain(err, t, config))
	}
	return nil
}

// migrate does the work of Up. What can be refused is refused before anything is changed.
func migrate(ctx context.Context, db *sql.DB, t Target, log *slog.Logger, step []func(done, total int)) error {
	if err := checkServer(ctx, db, t, log); err != nil {
		return err
	}
	if err := checkFunctions(ctx, db, t); err != nil {
		return err
	}
	unlock, err := lock(ctx, db, log)
	if err != nil {
		return err
	}
	defer unlock()

	if err := checkShape(ctx, db, t); err != nil {
		return err
	}
	applied, err := applyFiles(ctx, db, t, log, step)
	if err != nil {
		return err
	}
	if err := checkTable(ctx, db, t); err != nil {
		return err
	}
	if t.Grant != nil {
		if err := t.Grant(ctx); err != nil {
			return err
		}
	}
	var changed bool
	err = patiently(ctx, t, log, func() (err error) { changed, err = publish(ctx, db, t); return err })
	if err != nil {
		return fmt.Errorf("publication %s: %w", postgres.Name(t.Publication), err)
	}
	switch {
	case changed:
		log.Info("publication brought up to date", "publication", t.Publication, "table", t.String())
	case !applied:
		log.Info("nothing to migrate", "table", t.String())
	}
	return nil
}

// checkShape refuses a table that is not of the shape that 001 gives it, before a trigger is put on it that
// would fail the application's inserts. The query has no row where the table does not exist yet.
func checkShape(ctx context.Context, db *sql.DB, t Target) error {
	var missing, idType string
	err := db.QueryRowContext(ctx, `
		select coalesce((select string_agg(usual, ', ' order by place)
		                 from unnest($2::text[]) with ordinality as essential (usual, place)
		                 where not exists (select from pg_attribute
		                                   where attrelid = outbox and attname = usual and attnum > 0 and not attisdropped)), ''),
		       coalesce((select format_type(atttypid, null) from pg_attribute where attrelid = outbox and attname = 'id'), '')
		from to_regclass($1) as outbox
		where outbox is not null`, t.qualified(), essentialColumns).Scan(&missing, &idType)
	switch {
	case t.Names != nil || errors.Is(err, sql.ErrNoRows):
		return nil
	case err != nil:
		return err
	case missing != "":
		return fmt.Errorf("the table already exists and has no column %s: if it is your application's own outbox, such as Debezium's, "+
			"name its columns with OUTBOX_COLUMN_ID, OUTBOX_COLUMN_AGGREGATE_TYPE and so on; otherwise name another table (OUTBOX_TABLE)", missing)
	case idType != "text" && idType != "character varying":
		return fmt.Errorf("the table already exists and its id is of type %s, which the trigger cannot fill: "+
			"set OUTBOX_COLUMN_ID=id, so that the application keeps providing the ids", idType)
	}
	return nil
}

// checkServer refuses servers on which the migrations can't work, and only warns of a wal_level with which
// the relay can't: migrating may come first.
func checkServer(ctx context.Context, db *sql.DB, t Target, log *slog.Logger) error {
	var (
		version         int
		name, walLevel  string
		standby, schema bool
	)
	err := db.QueryRowContext(ctx, `
		select current_setting('server_version_num')::int, current_setting('server_version'), current_setting('wal_level'),
		       pg_is_in_recovery(), exists (select from pg_namespace where nspname = $1)`, t.Schema).
		Scan(&version, &name, &walLevel, &standby, &schema)
	switch {
	case err != nil:
		return err
	case version < oldestVersion:
		return fmt.Errorf("the server is Postgres %s: the outbox needs %d or newer", name, oldestVersion/10000)
	case standby:
		return errors.New("the server is a standby: connect to its primary (target_session_attrs=read-write picks it)")
	case !schema:
		return fmt.Errorf("schema %s does not exist: create it (CREATE SCHEMA %s) or name another", postgres.Name(t.Schema), postgres.Quote(t.Schema))
	}
	if !pgversion.Decodes(version, walLevel) {
		log.Warn("wal_level isn't logical: set it and restart Postgres before you start the relay",
			"wal_level", walLevel, "remedy", "ALTER SYSTEM SET wal_level = 'logical'")
	}
	return nil
}

// checkFunctions refuses a schema in which somebody else has made a function or an operator with the name of a built-in one.
// Postgres prefers it where its parameters fit better, and runs it with the rights of whoever migrates. Superusers, and
// whoever can act as the schema's owner, can do that anyway.
func checkFunctions(ctx context.Context, db *sql.DB, t Target) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if _, err := tx.ExecContext(ctx, `set local search_path = pg_catalog`); err != nil {
		return err
	}
	var made, owner string
	err = tx.QueryRowContext(ctx, `
		select made, rolname
		from (select oid::regprocedure::text as made, proowner as owner, pronamespace as home from pg_proc as f
		      where exists (select from pg_proc where proname = f.proname and pronamespace = 'pg_catalog'::regnamespace)
		      union all
		      select oid::regoperator::text, oprowner, oprnamespace from pg_operator) as made
		join pg_namespace as n on n.oid = home
		join pg_roles as r on r.oid = owner
		where nspname = $1 and rolname <> current_user and not rolsuper and not pg_has_role(owner, nspowner, 'usage')
		order by made limit 1`, t.Schema).Scan(&made, &owner)
	switch {
	case errors.Is(err, sql.ErrNoRows):
		return nil
	case err != nil:
		return err
	}
	return fmt.Errorf("role %s has made %s, which Postgres could call instead of a built-in one, with your rights: drop it, or give it another owner, "+
		"and revoke CREATE on schema %s from roles that you don't trust", postgres.Name(owner), made, postgres.Name(t.Schema))
}

// patiently repeats do until it gets its locks. Whoever wants to insert waits behind a lock that is waited for: so that
// takes a second at most (lock_timeout), and then others have their turn.
func patiently(ctx context.Context, t Target, log *slog.Logger, do func() error) error {
	for waited := false; ; waited = true {
		err := do()
		if !postgres.HasCode(err, pgerrcode.LockNotAvailable) {
			return err
		}
		if !waited {
			log.Info("waiting for a lock: long transactions use the table", "table", t.String())
		}
		if err := wait.For(ctx, lockRest); err != nil {
			return err
		}
	}
}

// lock waits until no other Up works in the database. It polls, since a statement that waits holds a
// snapshot all the while. unlock must be called at the end.
func lock(ctx context.Context, db *sql.DB, log *slog.Logger) (unlock func(), err error) {
	conn, err := db.Conn(ctx)
	if err != nil {
		return nil, err
	}
	for waited := false; ; waited = true {
		var locked bool
		err := conn.QueryRowContext(ctx, "select pg_try_advisory_lock($1)", lockKey).Scan(&locked)
		if err != nil {
			return nil, errors.Join(err, conn.Close())
		}
		if locked {
			return func() { release(conn) }, nil
		}
		if !waited {
			log.Info("waiting for another migration in this database")
		}
		if err := wait.For(ctx, lockPoll); err != nil {
			return nil, errors.Join(err, conn.Close())
		}
	}
}

// release unlocks, even when the context of the migration has ended. If it can't, it closes the session,
// which releases the lock soon after; Postgres does not confirm that.
func release(conn *sql.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), releaseTimeout)
	defer cancel()
	if _, err := conn.ExecContext(ctx, "select pg_advisory_unlock($1)", lockKey); err != nil {
		_ = conn.Raw(func(c any) error { return c.(*stdlib.Conn).Close() })
	}
	_ = conn.Close()
}

// applyFiles applies the numbered files that the version table does not list yet, and reports whether there
// were any. goose orders them and keeps the version table. The files are given to it as Go functions, since
// its own parser would split them into statements.
func applyFiles(ctx context.Context, db *sql.DB, t Target, log *slog.Logger, step []func(done, total int)) (applied bool, err error) {
	rendered, err := t.numbered()
	if err != nil {
		return false, err
	}
	var steps []*goose.Migration
	names := map[int64]string{}
	for _, f := range rendered {
		version, err := goose.NumericComponent(f.Name)
		if err != nil {
			return false, err
		}
		names[version] = f.Name
		steps = append(steps, goose.NewGoMigration(version, &goose.GoFunc{RunTx: f.run}, nil))
	}
	store, err := newVersionTable(t)
	if err != nil {
		return false, err
	}
	provider, err := goose.NewProvider(goose.DialectCustom, db, nil,
		goose.WithStore(store), goose.WithGoMigrations(steps...), goose.WithDisableGlobalRegistry(true))
	if err != nil {
		return false, err
	}
	total, err := left(ctx, provider)
	if err != nil {
		return false, err
	}
	for done := 0; ; done++ {
		for _, tell := range step {
			tell(done, total)
		}
		var result *goose.MigrationResult
		err := patiently(ctx, t, log, func() (err error) { result, err = provider.UpByOne(ctx); return cause(err) })
		switch {
		case errors.Is(err, goose.ErrNoNextVersion):
			return applied, nil
		case err != nil:
			return applied, err
		}
		applied = true
		log.Info("migration applied", "file", names[result.Source.Version], "table", t.String(), "duration", result.Duration)
	}
}

// left counts the migrations that are still to be applied.
func left(ctx context.Context, provider *goose.Provider) (n int, err error) {
	all, err := provider.Status(ctx)
	for _, migration := range all {
		if migration.State == goose.StatePending {
			n++
		}
	}
	return n, err
}

// cause returns the error that goose wraps. It names the file already.
func cause(err error) error {
	if partial, ok := errors.AsType[*goose.PartialError](err); ok {
		return partial.Err
	}
	return err
}

// run sends the whole file at once. goose's parser would split it into statements.
func (f File) run(ctx context.Context, tx *sql.Tx) error {
	if _, err := tx.ExecContext(ctx, f.SQL); err != nil {
		return fmt.Errorf("%s: %w", f.Name, err)
	}
	return nil
}

// checkTable refuses a table that was changed since its migrations were applied so that a relay can't work
// with it, and one that exists without the partitions that were asked for.
func checkTable(ctx context.Context, db *sql.DB, t Target) error {
	if _, err := db.ExecContext(ctx, "select outbox_relay_check_partition_key($1::regclass)", t.qualified()); err != nil {
		return err
	}
	var partitioned bool
	err := db.QueryRowContext(ctx, "select relkind = 'p' from pg_class where oid = $1::regclass", t.qualified()).Scan(&partitioned)
	if err == nil && t.Partitioned && !partitioned {
		err = errors.New("the table already exists and is not partitioned: name another (OUTBOX_TABLE), or leave out --partitioned")
	}
	return err
}

// publish updates the publication, and reports whether that changed anything. It compares the fingerprints
// that the relay itself goes by, within one transaction.
func publish(ctx context.Context, db *sql.DB, t Target) (changed bool, err error) {
	const state = "select coalesce(outbox_relay_publication_state($1, $2::regclass), '')"
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return false, err
	}
	defer tx.Rollback()
	var before, after string
	table := t.qualified()
	if err := tx.QueryRowContext(ctx, state, t.Publication, table).Scan(&before); err != nil {
		return false, err
	}
	if _, err := tx.ExecContext(ctx, t.publish()); err != nil {
		return false, err
	}
	if err := tx.QueryRowContext(ctx, state, t.Publication, table).Scan(&after); err != nil {
		return false, err
	}
	return before != after, tx.Commit()
}

// versionTable is goose's store of versions, under a quoted name. goose quotes nothing, and would look in
// the catalog for the name with its quotes: TableExists corrects that.
type versionTable struct {
	database.Store
	schema, name string // unquoted
}

// newVersionTable wraps goose's store for Postgres, which has the statements.
func newVersionTable(t Target) (versionTable, error) {
	name := t.Table + "_migrations"
	store, err := database.NewStore(goose.DialectPostgres, postgres.Quote(t.Schema, name))
	return versionTable{Store: store, schema: t.Schema, name: name}, err
}

// TableExists is an optional method of goose's stores, by which it checks whether it has to create the
// table.
func (v versionTable) TableExists(ctx context.Context, db database.DBTxConn) (bool, error) {
	var exists bool
	err := db.QueryRowContext(ctx,
		"select exists (select from pg_tables where schemaname = $1 and tablename = $2)", v.schema, v.name).Scan(&exists)
	return exists, err
}

// explain adds to an error of Postgres what the user can do about it, otherwise its detail and hint, which
// the error's text leaves out.
func explain(err error, t Target, config *pgx.ConnConfig) error {
	var pgErr *pgconn.PgError
	if !errors.As(err, &pgErr) {
		return err
	}
	switch pgErr.Code {
	case pgerrcode.InsufficientPrivilege:
		return fmt.Errorf("%w; role %s lacks a privilege: migrate as the owner of %s and of the other objects named outbox_relay, "+
			"with CREATE on schema %s and CREATE on database %s", err, postgres.Name(config.User), t, postgres.Name(t.Schema), postgres.Name(config.Database))
	case pgerrcode.UndefinedColumn:
		return fmt.Errorf("%w; every column that the message uses must exist in %s: add it, or remove it from the configuration", err, t)
	}
	for _, more := range []string{pgErr.Detail, pgErr.Hint} {
		if more != "" {
			err = fmt.Errorf("%w; %s", err, more)
		}
	}
	return err
}
