-- Retries of dead letters

-- Locks and returns the oldest dead letter whose column retry is true, if there is one.
create or replace function inbox_next_retry(consumer_name text)
returns table (letter bigint, subject text, header bytea, payload bytea) language sql set search_path from current as $$
    select id, subject, header, payload from dead_letters where consumer = consumer_name and retry order by id limit 1 for update
$$;

-- Deletes the dead letter that inbox_next_retry has returned. With is_new, handle its event in this transaction.
create or replace function inbox_claim_retry(letter bigint, out is_new boolean, out source text, out event_id text, out version text)
language plpgsql set search_path from current as $$
declare
    saved record;
    headers bytea;
    parsed record;
begin
    delete from dead_letters where id = letter returning * into strict saved;
    if saved.event_id <> '' then -- the inbox has its key already
        select true, saved.source, saved.event_id, saved.version into is_new, source, event_id, version;
        return;
    end if;
    headers := inbox_lines(saved.header);
    parsed := inbox_parse(headers);
    -- Some clients have saved U+FFFD in place of invalid bytes. Two such keys can look the same, and one event would count as a repeat.
    if position(decode('efbfbd', 'hex') in parsed.source || parsed.event_id || parsed.version) > 0 then
        raise 'the event''s id is not valid text' using errcode = '22I01';
    end if;
    select * into is_new, source, event_id, version from inbox_claim_all(saved.consumer, array[headers]);
end $$;

-- Notes that a retry has failed. Call it after the rollback. inbox_reschedule also plans the next one.
create or replace function inbox_retry_failed(letter bigint, cause bytea) returns void language sql set search_path from current as $$
    update dead_letters set retry = false, is_follower = false, error = encode(cause, 'escape'), failed_at = now() where id = letter
$$;

-- Locks the oldest dead letter that a process with these filters may retry, and returns its id. It returns null if there is none.
-- It returns 0 if it has only reset the column retry of rows that are held or unwanted. Then commit, and call it again.
create or replace function inbox_lock_retry(consumer_name text, durable_id uuid, instance text, filters text[]) returns bigint
language plpgsql set search_path from current as $$
declare
    d constant inbox_durables := inbox_verify(durable_id, instance);
    -- A dead letter of version 1 has no stream. If the consumer reads several, only a filter can tell which one it came from.
    has_other_streams constant boolean := exists (select from inbox_durables where consumer = consumer_name and stream <> d.stream);
    letter record;
begin
    select id, stream, order_key, source, event_id into letter from dead_letters
    where consumer = consumer_name and retry and coalesce(stream, d.stream) = d.stream
        and exists (select from unnest(filters) as filter
            where inbox_matches(filter, subject) and (stream is not null or filter <> '>' or not has_other_streams))
    order by id limit 1 for update;
    if not found then
        update dead_letters set retry = false, error = case
            when stream is null and has_other_streams then 'its stream is unknown: set the column stream, and retry it'
            else 'not retried: no process has its subject. Start one, and retry it again' end
        where id = any (array(select id from dead_letters
            where consumer = consumer_name and retry and coalesce(stream, d.stream) = d.stream
                and (not inbox_is_wanted(consumer, stream, subject) or stream is null and has_other_streams and not exists (
                    select from inbox_durables as reader join inbox_subjects as s on s.durable = reader.id
                    where reader.consumer = consumer_name and reader.state = 'linked' and s.skipped_from is null and s.subject <> '>'
                        and inbox_matches(s.subject, dead_letters.subject)))
            limit 1000 for update skip locked));
        return case when found then 0 end;
    end if;
    if inbox_lock_holder(consumer_name, letter.stream, letter.order_key, letter.source, letter.event_id, letter.id) is null then
        return letter.id;
    end if;
    -- It is held, and so are the later ones with its key. Each is asked for again when the one before it is deleted.
    update dead_letters set retry = false, is_follower = true
    where id = any (letter.id || array(select id from dead_letters
        where (consumer, stream, order_key) = (consumer_name, letter.stream, letter.order_key) and id > letter.id and retry order by id limit 1000));
    return 0;
end $$;

-- Deletes the dead letter that inbox_lock_retry has returned, and returns its message. The result is as that of inbox_claim_messages.
create or replace function inbox_claim_letter(letter bigint,
    out result text, out source text, out event_id text, out version text, out subject bytea, out headers bytea, out payload bytea)
language plpgsql set search_path from current as $$
begin
    select inbox_lines(d.header), d.payload, case
        -- The example of 1.1.0 saved subjects as they were.
        when d.subject collate "C" ~ E'^([^\\\\]|\\\\\\\\|\\\\[0-3][0-7][0-7])*$' then decode(d.subject, 'escape')
        else convert_to(d.subject, 'UTF8') end
    into strict headers, payload, subject from dead_letters as d where id = letter;
    select case when claim.is_new then 'handled' else 'repeat' end, claim.source, claim.event_id, claim.version
    into result, source, event_id, version from inbox_claim_retry(letter) as claim;
end $$;
