-- outbox_relay_add_partitions makes the partitions of an outbox for the present
-- day, week or month (by UTC) and for as many of them ahead, where there are none
-- yet, and returns the names of the new ones. It has to be called by the outbox's
-- owner. Where the default partition has rows of such a time already, there can
-- be no partition for it: a notice says so. It gives up when it must wait for a
-- lock for more than a second, since inserts wait behind it.
-- A partition gets the owner of its table, also if an administrator calls the function:
-- outbox_relay_drop_partitions drops no others. The roles of an HTTP API lose their
-- default privileges on a new partition.
create or replace function {schema}.outbox_relay_add_partitions(outbox regclass, unit text, ahead int) returns setof text as $$
declare
    root  pg_class;
    home  name;
    stem  text;
    since timestamptz;
    part  name;
    api_role regrole;
begin
    if unit is null or unit not in ('day', 'week', 'month') or ahead is null or ahead < 0 then
        raise exception 'cannot add partitions for % and % ahead: a day, week or month, and 0 or more ahead', coalesce(unit, 'null'), coalesce(ahead::text, 'null')
            using errcode = 'invalid_parameter_value';
    end if;
    select * into root from pg_class where oid = outbox;
    home := (select nspname from pg_namespace where oid = root.relnamespace);
    -- A long name is cut to leave room for the date. Its hash keeps two such tables apart.
    stem := root.relname;
    if octet_length(stem) > 53 then
        while octet_length(stem) > 44 loop
            stem := left(stem, -1);
        end loop;
        stem := stem || '_' || left(encode(sha256(convert_to(root.relname, 'UTF8')), 'hex'), 8);
    end if;
    for i in 0 .. ahead loop
        since := date_trunc(unit, now()) + i * ('1 ' || unit)::interval;
        part := format('%s_p%s', stem, to_char(since, 'YYYYMMDD'));
        continue when to_regclass(format('%I.%I', home, part)) is not null;
        begin
            execute format('create table %I.%I partition of %s for values from (%L) to (%L) with (fillfactor = 50)',
                           home, part, outbox, since, since + ('1 ' || unit)::interval);
            if root.relowner <> (select oid from pg_roles where rolname = current_user) then
                execute format('alter table %I.%I owner to %s', home, part, root.relowner::regrole);
            end if;
            for api_role in
                select distinct grantee from pg_class as c, aclexplode(relacl) as acl
                where c.oid = format('%I.%I', home, part)::regclass and {is_api_role}
            loop
                execute format('revoke all on %I.%I from %s', home, part, api_role);
            end loop;
            return next format('%I.%I', home, part);
        exception
            when invalid_object_definition then
                raise notice '% is not made: another partition has some of its time', part;
            when check_violation then
                raise notice '% is not made: the default partition has rows of its time', part;
        end;
    end loop;
end;
$$ language plpgsql volatile
    set search_path = pg_catalog, pg_temp
    set lock_timeout = '1s'
    set timezone = 'UTC'
    set datestyle = 'ISO';
