-- outbox_retry puts failed rows back to pending and asks the relay, by requests of at
-- most 1000 rows each, to publish them once this transaction has committed. It returns
-- how many: what is not failed, or not there, is passed over. failed_at and
-- failed_reasons stay as they are, to tell what happened.
--
-- It works as the caller, who needs SELECT and UPDATE (status, retried_at,
-- retried_attempts) on the table, and EXECUTE on outbox_relay_ask. It finds both in the
-- schema that they have now, whatever the caller's search_path, and the table under its
-- name, so that it can be replaced by another. Rows are locked in the order of their ids:
-- two of them never deadlock. first_lock changes no row: it takes the strongest lock on the
-- table and its partitions first, since raising a lock can deadlock a migration. The requests
-- list built-in ids in byte order, whatever the database's collation.
--
-- An array of ids is looked up in the index whatever the planner believes of the
-- sizes, and the statement is planned for the bounds of created_at that it gets. In a
-- table that is partitioned by it, ids that are ULIDs, or UUIDs of version 7, are taken
-- by the day that they tell, and looked for in the partitions of that time: a row is
-- made at most a day after its transaction began, which created_at says. Any other id,
-- and one that has no failed row there, is looked for in all partitions.
create or replace function {retry}(variadic ids text[]) returns bigint as $$
declare
    by_time boolean := exists (select
                               from pg_partitioned_table as p
                               join pg_attribute as a on a.attrelid = p.partrelid and a.attnum = p.partattrs[0]
                               where p.partrelid = {'table'}::regclass and p.partstrat = 'r' and p.partnatts = 1
                                 and a.atttypid = 'timestamptz'::regtype);
    part    record;
    found   text[];
    missing text[] := '{}';
    total   bigint := 0;
begin
    loop
        for part in
            select array_agg(distinct listed.id) as ids, day is not null as bounded,
                   day - interval '1 day' as since, day + interval '25 hours' as until
            from unnest(ids) as listed (id),
                lateral (select case
                    when not by_time then null
                    when right(listed.id, 26) ~ '^[0-7][0-9A-HJKMNP-TV-Z]{25}$' then
                        (select sum((strpos('0123456789ABCDEFGHJKMNPQRSTVWXYZ', substr(right(listed.id, 26), n, 1)) - 1)::bigint << (5 * (10 - n)))
                         from generate_series(1, 10) as n)
                    when listed.id ~ '^[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}$' then
                        ('x' || lpad(substr(listed.id, 1, 8) || substr(listed.id, 10, 4), 16, '0'))::bit(64)::bigint
                    end as ms) as made,
                lateral (select date_trunc('day', to_timestamp(ms / 1000.0), 'UTC') as day) as of
            group by day
            order by day
        loop
            with first_lock as (
                update {table} as e set status = 'pending'
                where (select false)
                  and (not part.bounded or e.{created_at} >= part.since and e.{created_at} < part.until)
            ), failed as materialized (
                select e.{id}::text as id
                from {table} as e
                where e.{id}::text = any (part.ids) and status = 'failed'
                  and (not part.bounded or e.{created_at} >= part.since and e.{created_at} < part.until)
                order by e.{id}
                for no key update
            ), retried as (
                update {table} as e
                set status = 'pending', retried_at = now(), retried_attempts = retried_attempts + 1
                where e.{id}::text = any (array(select id from failed)) and status = 'failed'
                  and (not part.bounded or e.{created_at} >= part.since and e.{created_at} < part.until)
                returning e.{id} as place, e.{id}::text as id, retried_attempts
            ), numbered as (
                select id, retried_attempts as attempt, row_number() over (order by built_in_id collate "C", place) as number
                from retried, lateral (select case when starts_with(id, 'event_') then id end) as sorted (built_in_id)
            ), emitted as materialized (
                select {schema}.outbox_relay_ask({'table'}::regclass, json_build_object(
                           'retry', json_agg(json_build_object('id', id, 'attempt', attempt) order by number))::text) as lsn
                from numbered
                group by (number - 1) / 1000
                order by (number - 1) / 1000
            )
            select array(select id from retried) into found
            where (select count(lsn) from emitted) >= 0; -- reads lsn, so that it is emitted
            total := total + cardinality(found);
            if part.bounded then
                missing := missing || array(select unnest(part.ids) except select unnest(found));
            end if;
        end loop;
        exit when missing = '{}';
        ids := missing;
        missing := '{}';
        by_time := false;
    end loop;
    return total;
end;
$$ language plpgsql volatile
    set search_path = pg_catalog, pg_temp
    set plan_cache_mode = force_custom_plan
    set enable_seqscan = off
    set jit = off;

comment on function {retry}(text[]) is
    'puts these rows, where they failed, back to pending, and has the relay publish them again; returns how many';
