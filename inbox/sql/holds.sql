-- Holds
--
-- A dead letter holds the later events with its order key, and the later versions of its row. They are saved as followers, and each is
-- retried once nothing is before it. A dead letter holds nothing if it has no stream, or if no filter has its subject.

-- Returns a digest of an event's order key, or null if it has none. The default is its source, aggregate type and aggregate id.
create or replace function inbox_order_key(headers bytea, users_key bytea) returns bytea
language plpgsql immutable set search_path from current as $$
declare
    lines constant text := chr(10) || encode(headers, 'escape');
begin
    return sha256(nullif(coalesce(users_key, decode(
        concat(inbox_header(lines, 'ce-source'), chr(10), inbox_header(lines, 'ce-aggregatetype'), chr(10)) || inbox_header(lines, 'ce-subject'),
        'escape')), ''));
end $$;

-- Returns the newest dead letter that holds an event, or null. If the event is a dead letter itself, pass its id as own_id.
-- It locks the holder, so whoever deletes that one waits for this transaction, and then sees the new follower.
create or replace function inbox_lock_holder(consumer_name text, stream_name text, key bytea, key_source text, key_id text,
    own_id bigint default 9223372036854775807) returns bigint language plpgsql set search_path from current as $$
declare
    holder bigint;
begin
    select id into holder from dead_letters
    where (consumer, stream, order_key) = (consumer_name, stream_name, key) and id < own_id and inbox_is_wanted(consumer, stream, subject)
    order by id desc limit 1 for key share;
    if not found and key_id <> '' then
        select id into holder from dead_letters
        where (consumer, event_id, source, stream) = (consumer_name, key_id, key_source, stream_name) and id < own_id
            and inbox_is_wanted(consumer, stream, subject)
        order by id desc limit 1 for key share;
    end if;
    return holder;
end $$;

-- Asks for a retry of the first follower of each deleted dead letter. inbox_lock_retry takes that back if the follower is still held.
create or replace function inbox_release_followers() returns trigger language plpgsql set search_path from current as $$
begin
    update dead_letters set retry = true where is_follower and id = any (array(
        select (select id from dead_letters as d
            where (d.consumer, d.stream, d.order_key) = (gone.consumer, gone.stream, gone.order_key) and d.id > gone.id
                and inbox_is_wanted(d.consumer, d.stream, d.subject)
            order by id limit 1)
        from (select consumer, stream, order_key, min(id) as id from deleted where order_key is not null group by 1, 2, 3) as gone
        union all
        select (select min(id) from dead_letters as d
            where (d.consumer, d.event_id, d.source, d.stream) = (gone.consumer, gone.event_id, gone.source, gone.stream) and d.id > gone.id
                and inbox_is_wanted(d.consumer, d.stream, d.subject))
        from deleted as gone where event_id <> ''));
    return null;
end $$;

if not exists (select from pg_trigger where tgrelid = to_regclass('dead_letters') and tgname = 'release_followers') then
    create trigger release_followers after delete on dead_letters referencing old table as deleted
    for each statement execute function inbox_release_followers();
end if;
