-- Dead letters

-- Converts headers to a JSON object that has an array of values for each name. Bytes outside ASCII stay as they are.
create or replace function inbox_json(headers bytea) returns bytea language plpgsql immutable as $$
declare
    lines text := encode(headers, 'escape');
    members text;
begin
    -- In the encoding "escape", \134 is a backslash.
    lines := replace(lines, E'\\\\', E'\\134\\134');
    lines := replace(lines, '"', E'\\134"');
    lines := replace(lines, E'\\000', E'\\134u0000');
    for code in 1 .. 31 loop
        continue when code = 10; -- the newline
        lines := replace(lines, chr(code), E'\\134u' || lpad(to_hex(code), 4, '0'));
    end loop;
    select string_agg('"' || name || '":[' || list || ']', ',' order by name) into members
    from (select split_part(line, ': ', 1) as name, string_agg('"' || substr(line, strpos(line, ': ') + 2) || '"', ',' order by number) as list
        from unnest(string_to_array(lines, chr(10))) with ordinality as l (line, number) where strpos(line, ': ') > 0 group by 1) as header;
    return decode('{' || coalesce(members, '') || '}', 'escape');
end $$;

-- Converts the result of inbox_json back to lines, byte for byte.
create or replace function inbox_lines(header bytea) returns bytea language plpgsql immutable as $$
declare
    -- The aim is JSON in ASCII, whose strings are in the encoding "escape". The characters 1 and 2 stand in for backslashes meanwhile.
    members text := encode(header, 'escape');
    one constant text := chr(92);
begin
    members := replace(members, repeat(one, 4), chr(1) || chr(1)); -- a backslash of the header
    members := replace(members, repeat(one, 2) || 'u0000', chr(1) || '000');
    members := replace(members, repeat(one, 2), chr(2)); -- any other escape of JSON
    members := replace(members, one, chr(1)); -- a byte outside ASCII
    members := replace(replace(members, chr(1), repeat(one, 2)), chr(2), one);
    return (select decode(coalesce(string_agg(name || ': ' || value || chr(10), '' order by name, number), ''), 'escape')
        from jsonb_each(coalesce(nullif(members::jsonb, 'null'), '{}')) as member (name, list),
            jsonb_array_elements_text(list) with ordinality as item (value, number));
end $$;

-- Saves a message that can't be handled. Call it after the rollback of its claim.
-- It records the event, too, so that a repeat makes no second dead letter.
create or replace function inbox_dead_letter(consumer_name text, subject bytea, headers bytea, payload bytea, error bytea)
returns void language plpgsql set search_path from current as $$
declare
    claim record;
begin
    perform inbox_require_flush();
    begin
        select * into claim from inbox_claim_all(consumer_name, array[headers]);
    exception when data_exception or integrity_constraint_violation or program_limit_exceeded then -- the inbox can't store the key
        select true as is_new, '' as source, '' as event_id, '' as version into claim;
    end;
    if claim.is_new then
        -- Every encoding accepts escaped text. An error can quote the very value that Postgres has rejected.
        insert into dead_letters (consumer, source, event_id, version, subject, header, payload, error)
        values (consumer_name, claim.source, claim.event_id, claim.version, encode(subject, 'escape'), inbox_json(coalesce(headers, '')),
            coalesce(payload, ''), encode(error, 'escape'));
    end if;
end $$;

-- Saves a message of a durable consumer, and records its event. It reports whether the event was new.
-- With an error, call it in a new transaction after the failed one. Without an error, it saves a follower.
create or replace function inbox_save_letter(consumer_name text, durable_id uuid, instance text, message_delivery bigint, message_sequence bigint,
    unix_nanoseconds bigint, message_subject bytea, headers bytea, users_key bytea, message_payload bytea, cause bytea,
    seen bigint[] default null, first_retry_at timestamptz default null)
returns boolean language plpgsql set search_path from current as $$
declare
    d constant inbox_durables := inbox_verify(durable_id, instance);
    stored constant timestamptz := inbox_time(unix_nanoseconds);
    key constant bytea := inbox_order_key(headers, users_key);
    parsed constant record := inbox_parse(coalesce(headers, ''));
    key_source text := '';
    key_id text := '';
    key_version text := '';
    is_new boolean := true;
begin
    insert into inbox_places (durable, sequence, handled, seen, delivery, stored_at)
    values (d.id, greatest(message_sequence, seen[cardinality(seen)]), array[message_sequence], inbox_save_letter.seen, message_delivery, stored);
    if inbox_may_skip(d, message_sequence, stored) and inbox_should_skip(d, message_sequence, stored, message_subject) then
        return false;
    end if;
    begin
        is_new := inbox_write_key(consumer_name, inbox_text(parsed.source), inbox_text(parsed.event_id), inbox_text(parsed.version), parsed.swept_at, stored);
        key_source := inbox_text(parsed.source);
        key_id := inbox_text(parsed.event_id);
        key_version := inbox_text(parsed.version);
    exception when data_exception or integrity_constraint_violation or program_limit_exceeded then
        null; -- the inbox can't store the key, so the dead letter has none
    end;
    delete from inbox_marks where (consumer, event_id) = (consumer_name, key_id) and coalesce(source, key_source) = key_source;
    if is_new then
        -- Every encoding accepts escaped text. An error can quote the very value that Postgres has rejected.
        insert into dead_letters
            (consumer, source, event_id, version, subject, header, payload, error, stream, stored_at, order_key, is_follower, retry_at, retry)
        values (consumer_name, key_source, key_id, key_version, encode(message_subject, 'escape'), inbox_json(coalesce(headers, '')),
            coalesce(message_payload, ''), coalesce(encode(cause, 'escape'), 'not tried yet: an earlier dead letter holds it, or no process has its subject'),
            d.stream, stored, key, cause is null, first_retry_at,
            cause is null and inbox_lock_holder(consumer_name, d.stream, key, key_source, key_id) is null
                and inbox_is_wanted(consumer_name, d.stream, encode(message_subject, 'escape')));
        return true;
    end if;
    -- The replay of a dead letter has failed. The letter keeps its id, and so stays before its followers.
    update dead_letters set header = inbox_json(headers), payload = coalesce(message_payload, ''), error = encode(cause, 'escape'),
        failed_at = now(), retry = false, retry_at = first_retry_at, is_follower = false
    where parsed.is_replay and cause is not null and id = inbox_find_letter(consumer_name, key_source, key_id, key_version);
    return found;
end $$;
