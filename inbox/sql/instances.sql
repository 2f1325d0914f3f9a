-- Instances of the database
--
-- The durable consumer's metadata names the last instance that had the effect of every ack. A new instance can be the same database after a
-- restart, or a copy of it that lacks nothing yet. So it takes over only when nobody else pulls.

-- Names this copy of the database. A restart, a promotion, a restore and a copy all change the result, so no commit is lost while it stays
-- the same. The path has the ids of the database and of the table's file.
create or replace function inbox_instance() returns text language plpgsql stable as $$
begin
    return extract(epoch from pg_postmaster_start_time()) || ' ' || pg_relation_filepath('inbox_durables');
end $$;

-- Returns the value for inbox_durables.admitted. info is NATS's state of the durable consumer.
create or replace function inbox_pair_instances(info jsonb) returns text language sql stable set search_path from current as $$
    select inbox_instance() || ', ' || coalesce(info #>> '{config, metadata, inbox.instance}', inbox_instance())
$$;

-- Reports whether the metadata names another instance, and no check has let events pass since it does.
create or replace function inbox_is_unadmitted(d inbox_durables, info jsonb) returns boolean language sql stable set search_path from current as $$
    select (info #>> '{config, metadata, inbox.instance}' <> inbox_instance() and d.admitted is distinct from inbox_pair_instances(info)) is true
$$;

-- Returns null if this instance may handle events. Otherwise it returns for how long somebody has been pulling.
--
-- The processes of this database stop pulling at their next check. A process of another one goes on, but can pause, as in a deploy. So the
-- pulls must have ended for as long as they had lasted, or for a minute.
create or replace function inbox_admit(d inbox_durables, info jsonb) returns interval language plpgsql set search_path from current as $$
declare
    lasted constant interval := d.contested_at - d.contested_since;
begin
    if inbox_is_unadmitted(d, info) and (info -> 'num_waiting')::int > 0 then
        update inbox_durables set contested_since = coalesce(contested_since, now()), contested_at = now() where id = d.id;
        return coalesce(now() - d.contested_since, '0');
    elsif inbox_is_unadmitted(d, info) and now() < d.contested_at + least(lasted, '1 minute') then
        return lasted;
    end if;
    update inbox_durables set admitted = inbox_pair_instances(info), admitted_after = (inbox_place(d.id)).newest, contested_since = null, contested_at = null
    where id = d.id and admitted is distinct from inbox_pair_instances(info);
    return null;
end $$;
