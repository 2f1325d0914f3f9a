-- Claims

-- Writes a key to the inbox, and reports whether its event is new. If another transaction is writing the same key, it waits.
create or replace function inbox_record(consumer_name text, key_source text, key_id text, key_version text, sweep timestamptz)
returns boolean language plpgsql set search_path from current as $$
declare
    flush constant text := inbox_require_flush();
begin
    if inbox_write_key(consumer_name, key_source, key_id, key_version, sweep, null) then
        return true;
    end if;
    -- A key can be visible before a synchronous standby has it. The lock writes WAL, so the commit of a repeat waits for the standby, too.
    perform from inbox where (consumer, source, event_id, version) = (consumer_name, key_source, key_id, key_version) for key share;
    return false;
end $$;

-- Records the events of several messages. It returns a row for each, in the same order. Handle those with is_new in this transaction.
create or replace function inbox_claim_all(consumer_name text, messages bytea[])
returns table (is_new boolean, source text, event_id text, version text) language plpgsql set search_path from current as $$
declare
    headers bytea;
    parsed record;
begin
    foreach headers in array messages loop
        parsed := inbox_parse(coalesce(headers, ''));
        source := inbox_text(parsed.source);
        event_id := inbox_text(parsed.event_id);
        version := inbox_text(parsed.version);
        is_new := inbox_record(consumer_name, source, event_id, version, parsed.swept_at);
        if not is_new and parsed.is_replay then
            -- A replay is another attempt at a dead letter.
            delete from dead_letters where id = (select max(d.id) from dead_letters as d where (d.consumer, d.source, d.event_id, d.version)
                = (consumer_name, inbox_claim_all.source, inbox_claim_all.event_id, inbox_claim_all.version) and not d.is_follower);
            is_new := found;
        end if;
        return next;
    end loop;
end $$;

-- Records the event of one message, and reports whether it needs handling in this transaction.
create or replace function inbox_claim(consumer_name text, headers bytea) returns boolean
language sql set search_path from current as $$
    select is_new from inbox_claim_all(consumer_name, array[headers])
$$;

-- Returns the id of an event's newest dead letter, or null.
create or replace function inbox_find_letter(consumer_name text, key_source text, key_id text, key_version text) returns bigint
language sql stable set search_path from current as $$
    select max(id) from dead_letters where (consumer, event_id, source, version) = (consumer_name, key_id, key_source, key_version) and key_id <> ''
$$;

create or replace function inbox_has_key(consumer_name text, key_source text, key_id text, key_version text) returns boolean
language plpgsql stable set search_path from current as $$
begin
    return exists (select from inbox where (consumer, source, event_id, version) = (consumer_name, key_source, key_id, key_version));
end $$;

-- Claims messages of a durable consumer, and records their place. Each array has an element for each message, in the stream's order.
-- An order key is null for the default, and empty for none. seen is for the column of inbox_places.
--
-- It raises 22I02 if an operator has set one of the events aside. Otherwise it returns a row for each message, with one of these results:
--
--     handled   the event is new, and counts as handled after the commit: the caller must handle it in this transaction
--     repeat    do nothing
--     follower  call inbox_save_letter in this transaction, without an error
create or replace function inbox_claim_messages(consumer_name text, durable_id uuid, instance text, newest_delivery bigint,
    sequences bigint[], unix_nanoseconds bigint[], subjects bytea[], headers bytea[], order_keys bytea[], seen bigint[] default null)
returns table (result text, source text, event_id text, version text) language plpgsql set search_path from current as $$
declare
    d constant inbox_durables := inbox_verify(durable_id, instance);
    parsed record;
    stored timestamptz;
    letter record;
    key bytea;
    has_holders boolean; -- null if unknown
    has_marks constant boolean := d.marked_at > now() - interval '1 hour';
    held_keys bytea[] := '{}'; -- those of this call's followers, which aren't saved yet
    held_rows text[] := '{}';
begin
    for i in 1 .. cardinality(sequences) loop
        parsed := inbox_parse(coalesce(headers[i], ''));
        source := inbox_text(parsed.source);
        event_id := inbox_text(parsed.event_id);
        version := inbox_text(parsed.version);
        stored := inbox_time(unix_nanoseconds[i]);
        result := null;
        if inbox_may_skip(d, sequences[i], stored) and inbox_should_skip(d, sequences[i], stored, subjects[i]) then
            result := 'repeat';
        elsif parsed.is_replay then
            -- A replay is another attempt at a dead letter, unless that one is held.
            select id, stream, order_key into letter from dead_letters
            where id = inbox_find_letter(consumer_name, inbox_claim_messages.source, inbox_claim_messages.event_id, inbox_claim_messages.version);
            if found and inbox_lock_holder(consumer_name, letter.stream, letter.order_key, source, event_id, letter.id) is null then
                perform inbox_write_key(consumer_name, source, event_id, version, null, stored);
                delete from dead_letters where id = letter.id;
                result := case when found then 'handled' end;
            end if;
        end if;

        if has_holders is null then
            has_holders := exists (select from dead_letters where (consumer, stream) = (consumer_name, d.stream));
        end if;
        if result is null and has_holders then
            key := inbox_order_key(headers[i], order_keys[i]);
            if (key = any (held_keys) or source || chr(10) || event_id = any (held_rows)
                or inbox_lock_holder(consumer_name, d.stream, key, source, event_id) is not null)
                -- A repeat is no follower. For a sweep's message, only inbox_save_letter can tell whether it is one.
                and (parsed.swept_at is not null or not inbox_has_key(consumer_name, source, event_id, version))
            then
                result := 'follower';
                held_keys := held_keys || key;
                held_rows := held_rows || (source || chr(10) || event_id);
            end if;
        end if;

        if result is null and inbox_write_key(consumer_name, source, event_id, version, parsed.swept_at, stored) then
            result := 'handled';
        elsif result is null then
            result := 'repeat';
            has_holders := nullif(has_holders, false); -- another process may have saved this event as a dead letter just now
        end if;
        if has_marks and result = 'handled' then
            perform inbox_refuse_marked(consumer_name, source, event_id);
        end if;
        return next;
    end loop;
    insert into inbox_places (durable, sequence, handled, seen, delivery, stored_at)
    values (d.id, greatest(sequences[cardinality(sequences)], seen[cardinality(seen)]), sequences, inbox_claim_messages.seen, newest_delivery, stored);
end $$;
