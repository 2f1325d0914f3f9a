-- Keys

-- Returns the first value of a header, or null if it is missing or empty. lines is the headers in the encoding "escape", after a newline.
create or replace function inbox_header(lines text, name text) returns text language sql immutable as $$
    select nullif(split_part(split_part(lines, chr(10) || name || ': ', 2), chr(10), 1), '')
$$;

-- Returns the key of a message as bytes. swept_at is null unless a sweep has sent the message.
create or replace function inbox_parse(headers bytea,
    out source bytea, out event_id bytea, out version bytea, out swept_at timestamptz, out is_replay boolean)
language plpgsql immutable set search_path from current as $$
declare
    lines constant text := chr(10) || encode(headers, 'escape');
    replay constant text := inbox_header(lines, 'Outbox-Replay');
    row_id text := coalesce(inbox_header(lines, 'Outbox-Id'), inbox_header(lines, 'Nats-Msg-Id'), '');
    sweep text; -- Unix microseconds in base 36
    microseconds bigint := 0;
begin
    version := decode(coalesce(inbox_header(lines, 'Outbox-Version'), ''), 'escape');
    is_replay := replay is not null;
    if is_replay and right(row_id, length(replay) + 1) = ':' || replay then
        row_id := left(row_id, -length(replay) - 1);
    elsif not is_replay and version <> '' then
        sweep := substring(row_id collate "C" from '[:]sweep-([0-9a-z]{1,11})$');
    end if;
    if sweep is not null then
        row_id := left(row_id, -length('sweep-' || sweep) - 1);
        for i in 1 .. length(sweep) loop
            microseconds := microseconds * 36 + strpos('0123456789abcdefghijklmnopqrstuvwxyz', substr(sweep, i, 1)) - 1;
        end loop;
        swept_at := to_timestamp(nullif(microseconds, 0)::float8 / 1e6);
    end if;
    -- With OUTBOX_HEADERS=minimal, there are no ce- headers.
    source := decode(coalesce(inbox_header(lines, 'ce-source'), inbox_header(lines, 'Outbox-Origin-Id'), ''), 'escape');
    event_id := decode(coalesce(inbox_header(lines, 'ce-id'), row_id), 'escape');
end $$;

-- Reads bytes as Postgres reads a parameter of the type text.
create or replace function inbox_text(value bytea) returns text language sql stable as $$
    select convert_from(value, pg_client_encoding())
$$;

-- Converts the time in an ack's subject.
create or replace function inbox_time(unix_nanoseconds bigint) returns timestamptz language sql stable as $$
    select timestamptz 'epoch' + unix_nanoseconds / 1000 * interval '1 microsecond'
$$;

-- Writes a key to the inbox, and reports whether its event is new. If another transaction is writing the same key, it waits.
create or replace function inbox_write_key(consumer_name text, key_source text, key_id text, key_version text, sweep timestamptz, stored timestamptz)
returns boolean language plpgsql as $$
declare
    latest record; -- the version of this id that was handled last
    last_sweep timestamptz := coalesce(sweep, 'epoch');
begin
    if key_id = '' then
        raise 'the event has no id' using errcode = '22I01';
    end if;
    if sweep is null and key_version <> '' then
        select * into latest from inbox
        where (consumer, source, event_id) = (consumer_name, key_source, key_id) and version <> '' order by handled_at desc limit 1;
        if found then
            last_sweep := latest.swept_at;
        end if;
    end if;
    -- now() would be the same for a whole batch, and then no version would be the latest.
    insert into inbox (consumer, source, event_id, version, handled_at, swept_at, stored_at)
    values (consumer_name, key_source, key_id, key_version, clock_timestamp(), last_sweep, stored) on conflict do nothing;
    if found then
        return true;
    end if;

    -- The key must outlive this message, too: see inbox_prune.
    update inbox set stored_at = stored
    where (consumer, source, event_id, version) = (consumer_name, key_source, key_id, key_version) and coalesce(stored_at, '-infinity') < stored;
    if sweep is null then
        return false;
    end if;

    -- If a row changes from A to B and back to A, version A arrives twice. The second is a new event if its sweep is later than
    -- the one recorded for A, and no earlier than the one recorded for B. If B's is unknown, its handled_at serves as an upper bound.
    select * into latest from inbox
    where (consumer, source, event_id) = (consumer_name, key_source, key_id) and version <> '' order by handled_at desc limit 1;
    update inbox set swept_at = sweep, handled_at = clock_timestamp()
    where (consumer, source, event_id, version) = (consumer_name, key_source, key_id, key_version)
        and (swept_at is null or swept_at < sweep) and coalesce(latest.swept_at, latest.handled_at) <= sweep;
    return found and latest.version <> key_version;
end $$;
