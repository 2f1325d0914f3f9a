package migrations

import (
	"cmp"
	"context"

	"outbox-relay/internal/postgres"
)

// autovacuumWait is an expression for a lock_timeout within which Postgres cancels an autovacuum that holds the lock.
const autovacuumWait = `(extract(epoch from current_setting('deadlock_timeout')::interval) * 1000 + 2000)::bigint::text`

// passAutovacuum returns PL/pgSQL that makes autovacuum leave the outbox until the transaction ends. Postgres cancels it only for a
// statement that has waited for deadlock_timeout, which is longer than lockTimeout. The application's reads and writes don't
// queue behind this lock, so it can wait that long. If it fails, the steps meet the same obstacle, unless they have nothing to do.
//
// Source: ProcSleep in src/backend/storage/lmgr/proc.c.
func (t Target) passAutovacuum() string {
	return t.placeholders().Replace(`if exists (select from pg_class where oid = {outbox} and relkind in ('r', 'p')) then
    begin
        perform set_config('lock_timeout', ` + autovacuumWait + `, true);
        execute format('lock table %s in share update exclusive mode', {outbox}::regclass);
    exception when lock_not_available or insufficient_privilege then
        null;
    end;
end if;
perform set_config('lock_timeout', '` + lockTimeout + `', true);`)
}

// interruptAutovacuum is passAutovacuum for Up, which can run next to the application's migrations, and can try again. It locks
// one table or partition at a time and keeps no lock, so that the steps needn't raise one.
func (m *migration) interruptAutovacuum(ctx context.Context) error {
	if isAllowed, err := postgres.MayReadCatalogs(ctx, m.conn, "pg_locks"); !isAllowed {
		return err
	}
	tables, err := postgres.Value[[]string](ctx, m.conn, `select array(select distinct relation::regclass::text from pg_locks
		where granted and mode = 'ShareUpdateExclusiveLock' and database = `+postgres.DatabaseOID+` and relation in `+postgres.TableTree("to_regclass($1)")+`)`,
		postgres.Quote(m.target.Schema, m.target.Table))
	if err != nil {
		return err
	}
	for _, table := range tables {
		err := m.withTemporaryLocks(ctx, func() error {
			return m.conn.PgConn().Exec(ctx, `select set_config('lock_timeout', `+autovacuumWait+`, true);
				lock table only `+table+` in share update exclusive mode`).Close()
		})
		if err != nil && !postgres.IsTableUnreadable(err) {
			return err
		}
	}
	return nil
}

// evaluateStep reports whether the step applies. It keeps no lock on the outbox, since a later fix would have to raise it.
func (m *migration) evaluateStep(ctx context.Context, s step) (applies bool, err error) {
	if !s.readsOutbox {
		return s.evaluate(ctx, m.conn)
	}
	err = m.withTemporaryLocks(ctx, func() (err error) {
		applies, err = s.evaluate(ctx, m.conn)
		return err
	})
	return applies, err
}

// withTemporaryLocks calls do, and then undoes its locks and settings.
func (m *migration) withTemporaryLocks(ctx context.Context, do func() error) error {
	if _, err := m.conn.Exec(ctx, `savepoint temporary_locks`); err != nil {
		return err
	}
	err := do()
	_, undoErr := m.conn.Exec(ctx, `rollback to savepoint temporary_locks; release savepoint temporary_locks`)
	return cmp.Or(err, undoErr)
}

// describeBlockers names the oldest transactions that have held a lock on the outbox, its partitions or the relay's tables while a step waited.
func (m *migration) describeBlockers(ctx context.Context) (string, error) {
	if isAllowed, err := postgres.MayReadCatalogs(ctx, m.conn, "pg_locks", "pg_stat_activity"); !isAllowed {
		return "unknown", err
	}
	return postgres.Value[string](ctx, m.conn, `select coalesce(string_agg(blocker, '; '), 'unknown') from (
		select case when l.pid is null then 'a prepared transaction: see pg_prepared_xacts'
				when a.usesysid is null then format('pid %s (%s)', l.pid, case when a.query like 'autovacuum:%' then a.query else 'autovacuum' end)
				else format('pid %s (%s)', l.pid, concat_ws(', ', 'role ' || a.usename, nullif(a.application_name, ''), 'since ' || date_trunc('second', a.xact_start))) end
				|| ' holds ' || l.held as blocker
		from (select pid, (array_agg(mode || ' on ' || relation::regclass order by mode = 'AccessShareLock', relation, mode))[1] as held
			from pg_locks where granted and database = `+postgres.DatabaseOID+`
			and relation in (select relid from `+postgres.TableTree("to_regclass($1)")+` as tree
				union select oid from pg_class where relnamespace = to_regnamespace($2) and relname = any ($3)) group by pid) as l
		left join pg_stat_activity as a using (pid)
		where (a.xact_start > now() - $4::interval) is not true and l.pid is distinct from pg_backend_pid() order by a.xact_start, l.pid limit 5) as oldest`,
		postgres.Quote(m.target.Schema, m.target.Table), postgres.Quote(m.target.home()), ownTableNames(), lockTimeout)
}
