-- outbox_relay_emit_deferred registers the slot from which the calling relay reads an outbox, and
-- moves up to 1000 deferred events to WAL. It returns their number. An event leaves the table in
-- the transaction that emits it, so it is emitted exactly once.
create or replace function {schema}.outbox_relay_emit_deferred(target regclass, slot name) returns int as $$
declare
    prefix      constant text := concat('outbox_event:', target::oid);
    target_name constant text := (select relname from pg_class where oid = target);
    this_db     constant oid := {database};
    ids         text[];
    next_id     text;
    secret      bytea;
    body        bytea;
begin
    if not exists (select from {readers} where outbox = target and outbox_name = target_name and slots = array[slot]
        and datname = current_database() and datid = this_db)
    then
        insert into {readers} (outbox, outbox_name, slots, datname, datid) values (target, target_name, array[slot], current_database(), this_db)
        on conflict (outbox) do update set outbox_name = excluded.outbox_name, slots = excluded.slots, datname = excluded.datname, datid = excluded.datid;
    end if;
    ids := array(select id from {deferred} where outbox = target or outbox_name = target_name order by id limit 1000 for update);
    if ids = '{}' then
        return 0;
    elsif not exists (select from {live_slots} and slot_name = slot and datoid = this_db) then
        raise exception 'slot % does not exist, or is lost', slot using errcode = 'object_not_in_prerequisite_state';
    elsif not exists (select from {secret}) then
        perform {schema}.outbox_relay_rotate_secret();
    end if;
    select s.secret into strict secret from {secret} as s;
    foreach next_id in array ids loop
        delete from {deferred} as d where id = next_id returning d.body into strict body;
        perform {emit_signed};
    end loop;
    return cardinality(ids);
end;
$$ language plpgsql volatile strict security definer
    set search_path = pg_catalog, pg_temp
    set lock_timeout = '500ms';
