package migrations

import (
	"context"

	"outbox-relay/internal/postgres"
)

// passAutovacuum returns PL/pgSQL that makes autovacuum leave the outbox until the transaction ends. Postgres cancels it only for a
// statement that has waited for deadlock_timeout, which is longer than lockTimeout. The application's reads and writes don't
// queue behind this lock, so it can wait that long. If it fails, the steps meet the same obstacle, unless they have nothing to do.
//
// Source: ProcSleep in src/backend/storage/lmgr/proc.c.
func (t Target) passAutovacuum() string {
	return t.placeholders().Replace(`if exists (select from pg_class where oid = {outbox} and relkind in ('r', 'p')) then
    begin
        perform set_config('lock_timeout', (select setting::bigint + 2000 from pg_settings where name = 'deadlock_timeout')::text, true);
        execute format('lock table %s in share update exclusive mode', {outbox}::regclass);
    exception when lock_not_available or insufficient_privilege then
        null;
    end;
end if;
perform set_config('lock_timeout', '` + lockTimeout + `', true);`)
}

// describeBlockers names the oldest transactions that have held a lock on the outbox, its partitions or the relay's tables while a step waited.
func (m *migration) describeBlockers(ctx context.Context) (string, error) {
	return postgres.Value[string](ctx, m.conn, `select coalesce(string_agg(blocker, '; '), 'unknown') from (
		select case when l.pid is null then 'a prepared transaction: see pg_prepared_xacts'
				when a.usesysid is null then format('pid %s (%s)', l.pid, case when a.query like 'autovacuum:%' then a.query else 'autovacuum' end)
				else format('pid %s (%s)', l.pid, concat_ws(', ', 'role ' || a.usename, nullif(a.application_name, ''), 'since ' || date_trunc('second', a.xact_start))) end as blocker
		from (select distinct pid from pg_locks where granted and database = (select oid from pg_database where datname = current_database())
			and relation in (select to_regclass($1) union select relid from pg_partition_tree(to_regclass($1))
				union select oid from pg_class where relnamespace = to_regnamespace($2) and relname = any ($3))) as l
		left join pg_stat_activity as a using (pid)
		where (a.xact_start > now() - $4::interval) is not true and l.pid is distinct from pg_backend_pid() order by a.xact_start, l.pid limit 5) as oldest`,
		postgres.Quote(m.target.Schema, m.target.Table), postgres.Quote(m.target.home()), ownTableNames(), lockTimeout)
}
