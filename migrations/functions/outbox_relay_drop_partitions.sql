-- outbox_relay_drop_partitions drops the partitions of an outbox of this schema
-- whose time ended longer ago than older, and in which every row was published
-- longer ago than that, if there is any. The default partition stays, as does a
-- partition that is partitioned itself. It returns the names of what it dropped.
--
-- It works as who migrated, so that the relay need not own the table; only who is
-- granted EXECUTE may call it. What it takes for an outbox it is strict about: a
-- table of its own schema and owner, that is in a publication, and that has the
-- function outbox_retry, which migrating made. Only the owner of all can make a
-- table into one.
--
-- A partition is locked against changes while it is read, for which an UPDATE
-- through the root waits, unless the partition is pruned; an INSERT does not. The
-- root is locked at the end, and until the transaction ends: call it in a
-- transaction of its own. For no lock does it wait longer than 100 ms; what it
-- could not lock, it tells of in a notice and leaves to the next call.
create or replace function {schema}.outbox_relay_drop_partitions(outbox regclass, older interval) returns setof text as $$
declare
    me     oid         := (select oid from pg_catalog.pg_roles where rolname = current_user);
    home   oid         := pg_catalog.to_regnamespace({'schema'});
    until  timestamptz := pg_catalog.now() - older;
    key    oid; -- the type of the partition key
    part   record;
    doomed text[];
    kept   boolean;
begin
    if older is null or older < interval '0' then
        raise exception 'cannot drop partitions older than %: an interval that is not negative is needed', coalesce(older::text, 'null')
            using errcode = 'invalid_parameter_value';
    end if;
    -- In a transaction with one snapshot for all, rows that came later would not be seen.
    if pg_catalog.current_setting('transaction_isolation') <> 'read committed' then
        raise exception 'partitions can be dropped at isolation level read committed only'
            using errcode = 'invalid_transaction_state', hint = 'Call outbox_relay_drop_partitions in a transaction of its own.';
    end if;
    if not exists (select
                   from pg_catalog.pg_class as c
                   join pg_catalog.pg_publication_rel as r on r.prrelid = c.oid
                   join pg_catalog.pg_proc as f on f.pronamespace = home and f.proowner = me
                       and (f.proname = case when c.relname = 'events' then 'outbox_retry' else 'outbox_retry_' || c.relname end
                            or f.proname ~ ('^outbox_retry_.*_' || left(encode(sha256(convert_to(c.relname, 'UTF8')), 'hex'), 8) || '$')) -- a name that was cut
                   where c.oid = outbox and c.relnamespace = home and c.relowner = me)
    then
        raise exception 'table % is no outbox of % in schema %: its partitions are left alone', outbox, current_user, home::regnamespace
            using errcode = 'insufficient_privilege',
                  hint = 'It has to be migrated by outbox-relay, be in a publication, and be owned by who owns outbox_relay_drop_partitions.';
    end if;
    select a.atttypid into key
    from pg_catalog.pg_partitioned_table as p
    join pg_catalog.pg_attribute as a on a.attrelid = p.partrelid and a.attnum = p.partattrs[0]
    where p.partrelid = outbox and p.partstrat = 'r' and p.partnatts = 1
      and a.atttypid in ('timestamptz'::regtype, 'timestamp'::regtype, 'date'::regtype);
    if not found then
        raise exception 'table % is not partitioned by range of one timestamptz, timestamp or date column: its partitions are left alone', outbox
            using errcode = 'wrong_object_type';
    end if;

    for part in
        select c.oid, c.oid::regclass::text as name
        from pg_catalog.pg_inherits as i
        join pg_catalog.pg_class as c on c.oid = i.inhrelid,
        -- Null for the default partition and for MAXVALUE. A time without zone
        -- has passed when it has passed everywhere on earth.
        lateral (select substring(pg_catalog.pg_get_expr(c.relpartbound, c.oid) from 'TO [(]''([^'']*)''[)]$')::timestamptz
                            + case when key = 'timestamptz'::regtype then interval '0' else interval '12 hours' end as ends) as bound
        where i.inhparent = outbox and not i.inhdetachpending and c.relkind = 'r' and c.relowner = me and bound.ends <= until
        order by bound.ends
    loop
        begin
            -- At first without a lock: most that are not to be dropped show it early.
            for attempt in 1 .. 2 loop
                execute pg_catalog.format('select exists (select from only %s where status is distinct from ''published'''
                                          ' or published_at is null or published_at >= $1)', part.name) into kept using until;
                exit when kept;
                if attempt = 1 then
                    execute pg_catalog.format('lock table only %s in exclusive mode nowait', part.name);
                    -- Under its lock it can be another no more.
                    exit when not exists (select from pg_catalog.pg_inherits
                                          where inhrelid = part.oid and inhparent = outbox and part.oid::regclass::text = part.name);
                else
                    doomed := doomed || part.name;
                end if;
            end loop;
        exception when lock_not_available or undefined_table then
            raise notice 'partition % is in use: left to the next call', part.name using errcode = 'lock_not_available';
        end;
    end loop;

    if doomed is null then
        return;
    end if;
    begin
        -- A session that has waited for our partitions while they were read may hold the root, and
        -- be about to check for a deadlock. We must not be waiting then.
        execute pg_catalog.format('lock table only %s in access exclusive mode %s', outbox, (
            select 'nowait' from pg_catalog.pg_locks
            where not granted and pg_catalog.pg_backend_pid() = any (pg_catalog.pg_blocking_pids(pid)) limit 1));
    exception when lock_not_available or deadlock_detected then
        raise notice 'table % is in use: all is left to the next call', outbox using errcode = 'lock_not_available';
        return;
    end;
    for part in select unnest(doomed) as name loop
        begin
            execute pg_catalog.format('lock table only %s in access exclusive mode nowait', part.name);
            execute pg_catalog.format('drop table %s', part.name);
            return next part.name;
        exception when lock_not_available or dependent_objects_still_exist then
            raise notice 'partition % is left: %', part.name, sqlerrm using errcode = sqlstate;
        end;
    end loop;
end;
$$ language plpgsql volatile security definer
    set search_path = pg_catalog, pg_temp
    set lock_timeout = '100ms'
    set row_security = off
    set timezone = 'UTC'
    set datestyle = 'ISO';
