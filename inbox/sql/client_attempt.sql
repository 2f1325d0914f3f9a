-- An attempt by a client without a library
--
-- An attempt is the client's state, with a "message" that has the members reply, subject, headers and payload. The last three are base64,
-- and the headers are as NATS sends them. Without a message, it is the retry of a dead letter.

-- Reads an attempt's message. The reply subject is $JS.ACK.stream.durable.count.sequence.delivery.time.pending, and newer servers can
-- put a domain and an account before the stream.
create or replace function inbox_read_message(attempt jsonb,
    out delivery_count bigint, out sequence bigint, out delivery bigint, out unix_nanoseconds bigint, out subject bytea, out headers bytea, out payload bytea)
language plpgsql immutable as $$
declare
    tokens constant text[] := string_to_array(attempt #>> '{message, reply}', '.');
    first_number constant int := case when cardinality(tokens) > 9 then 7 else 5 end;
    block constant text := encode(decode(coalesce(attempt #>> '{message, headers}', ''), 'base64'), 'escape');
begin
    delivery_count := tokens[first_number];
    sequence := tokens[first_number + 1];
    delivery := tokens[first_number + 2];
    unix_nanoseconds := tokens[first_number + 3];
    subject := decode(attempt #>> '{message, subject}', 'base64');
    payload := decode(coalesce(attempt #>> '{message, payload}', ''), 'base64');
    -- The first line has the protocol's version.
    select decode(coalesce(string_agg(regexp_replace(line, E'[:][ \t]*', ': ') || chr(10), '' order by number), ''), 'escape') into headers
    from unnest(string_to_array(block, E'\r\n')) with ordinality as lines (line, number) where number > 1 and strpos(line, ':') > 1;
end $$;

-- Returns an event for a handler. The member "header" is JSON, with an array of values for each name. It is base64, as are the subject and
-- the payload.
create or replace function inbox_format_event(source text, event_id text, version text, subject bytea, headers bytea, payload bytea) returns jsonb
language sql immutable set search_path from current as $$
    select jsonb_build_object('source', source, 'id', event_id, 'version', version,
        'subject', inbox_base64(subject), 'header', inbox_base64(inbox_json(headers)), 'payload', inbox_base64(payload))
$$;

-- Reports whether one of the filters matches a message's subject.
create or replace function inbox_any_matches(filters jsonb, subject bytea) returns boolean language sql stable set search_path from current as $$
    select exists (select from unnest(inbox_texts(filters)) as filter where inbox_matches(filter, encode(subject, 'escape')))
$$;

-- Decides on a message whose subject the process doesn't have. The result is as that of inbox_offer.
create or replace function inbox_decide_other_subject(attempt jsonb) returns text language plpgsql set search_path from current as $$
declare
    m constant record := inbox_read_message(attempt);
    durable_id constant uuid := attempt ->> 'durable_id';
    verdict constant text := inbox_offer(attempt ->> 'consumer', durable_id, attempt ->> 'instance', m.delivery, m.sequence, m.unix_nanoseconds,
        m.subject, m.headers, m.payload);
begin
    if verdict <> 'undecided' or not inbox_any_matches(attempt -> 'drop', m.subject) then
        return verdict;
    end if;
    -- This client can drop a filter only while no message is unacknowledged. So save this message in dead_letters, and acknowledge it.
    perform inbox_save_letter(attempt ->> 'consumer', durable_id, attempt ->> 'instance', m.delivery, m.sequence, m.unix_nanoseconds,
        m.subject, m.headers, null, m.payload, null);
    return 'dropped';
end $$;

create or replace function inbox_begin_message(attempt jsonb) returns jsonb language plpgsql set search_path from current as $$
declare
    m constant record := inbox_read_message(attempt);
    consumer_name constant text := attempt ->> 'consumer';
    durable_id constant uuid := attempt ->> 'durable_id';
    claim record;
begin
    if not inbox_any_matches(attempt -> 'subjects', m.subject) then
        return jsonb_build_object('result', inbox_decide_other_subject(attempt));
    end if;
    select * into claim from inbox_claim_messages(consumer_name, durable_id, attempt ->> 'instance', m.delivery,
        array[m.sequence], array[m.unix_nanoseconds], array[m.subject], array[m.headers], array[null::bytea]);
    if claim.result = 'follower' then
        perform inbox_save_letter(consumer_name, durable_id, attempt ->> 'instance', m.delivery, m.sequence, m.unix_nanoseconds,
            m.subject, m.headers, null, m.payload, null);
    end if;
    return jsonb_build_object('result', claim.result, 'event_id', claim.event_id, 'event',
        case when claim.result = 'handled' then inbox_format_event(claim.source, claim.event_id, claim.version, m.subject, m.headers, m.payload) end);
end $$;

create or replace function inbox_begin_retry(attempt jsonb) returns jsonb language plpgsql set search_path from current as $$
declare
    letter constant bigint :=
        inbox_lock_retry(attempt ->> 'consumer', (attempt ->> 'durable_id')::uuid, attempt ->> 'instance', inbox_texts(attempt -> 'subjects'));
    claim record;
begin
    if coalesce(letter, 0) = 0 then
        return jsonb_build_object('letter', letter);
    end if;
    select * into claim from inbox_claim_letter(letter);
    return jsonb_build_object('letter', letter, 'event_id', claim.event_id, 'event', case when claim.result = 'handled'
        then inbox_format_event(claim.source, claim.event_id, claim.version, claim.subject, claim.headers, claim.payload) end);
exception when data_exception or integrity_constraint_violation or program_limit_exceeded then -- the inbox still can't store the key
    perform inbox_reschedule(letter, convert_to(sqlerrm, 'UTF8'), true, false);
    return '{"letter" : 0}';
end $$;

-- Limits and guards this transaction, and claims the attempt's event. Add the result's members to the attempt. If it has an "event", handle
-- that in this transaction. In either case, then call inbox_finish, and commit.
create or replace function inbox_begin(client_attempt text) returns text language plpgsql set search_path from current as $$
declare
    attempt constant jsonb := jsonb_strip_nulls(client_attempt::jsonb);
begin
    perform inbox_limit((attempt -> 'timeout_millis')::int);
    perform inbox_open_guard();
    return jsonb_build_object('began_at', now())
        || jsonb_strip_nulls(case when attempt -> 'message' is null then inbox_begin_retry(attempt) else inbox_begin_message(attempt) end);
end $$;

-- Reports whether an error says that a value was refused, as opposed to Postgres being down, locked or not yet migrated.
create or replace function inbox_is_rejection(sqlstate_code text, error_text text) returns boolean language sql immutable as $$
    select (left(sqlstate_code, 2) in ('22', '23', '54')
        and sqlstate_code <> '2200H' -- a sequence is exhausted
        and not (sqlstate_code = '23514' and error_text ~* 'partition' and error_text !~ 'check constraint')) is true -- a partition is missing
$$;

-- Counts a message's consecutive rejections, and returns their number.
create or replace function inbox_count_rejections(durable_id uuid, message_sequence bigint, is_rejection boolean) returns int
language plpgsql set search_path from current as $$
declare
    counted int;
begin
    delete from inbox_failures where (durable, sequence) = (durable_id, message_sequence) returning rejections into counted;
    counted := case when is_rejection then coalesce(counted, 0) + 1 else 0 end;
    insert into inbox_failures (durable, sequence, rejections) values (durable_id, message_sequence, counted) on conflict do nothing;
    return counted;
end $$;

create or replace function inbox_format_nak(delay_millis bigint) returns text language sql immutable as $$
    select '-NAK ' || jsonb_build_object('delay', delay_millis * 1000000)::text
$$;

-- Returns the answer to a message whose attempt has committed.
create or replace function inbox_answer_commit(attempt jsonb) returns jsonb language plpgsql set search_path from current as $$
declare
    m constant record := inbox_read_message(attempt);
    -- The first redelivery has no delay, since it usually goes to another process.
    give_back constant jsonb := inbox_step('wait') || jsonb_build_object('reply_body', inbox_format_nak(least(100 * (m.delivery_count - 1), 1000)));
begin
    if attempt -> 'error' is not null then
        -- A synchronous standby may lack this commit. So don't acknowledge: the redelivery's commit waits for the standby.
        return give_back || jsonb_build_object('notice', concat('committed, but an error has followed: event ', attempt ->> 'event_id',
            ': ', encode(decode(attempt ->> 'error', 'base64'), 'escape')));
    end if;
    return case attempt ->> 'result'
        when 'wanted' then give_back
        when 'undecided' then give_back || case when mod(m.delivery_count, 10) = 1 then jsonb_build_object('notice',
            'events wait, since no running process has the next one''s subject: ' || encode(m.subject, 'escape')) else '{}' end
        when 'dropped' then inbox_step('wait') || '{"reply_body" : "+ACK"}'
        when 'follower' then '{"reply_body" : "+ACK"}' || inbox_notice_once(attempt,
            'a dead letter holds later events with its order key, so they are saved in dead_letters, too: they are handled after it')
        else '{"reply_body" : "+ACK"}' end;
end $$;

-- Returns the answer to a message whose attempt has failed. It saves a dead letter if waiting won't help.
create or replace function inbox_answer_failure(attempt jsonb, cause bytea) returns jsonb language plpgsql set search_path from current as $$
declare
    m constant record := inbox_read_message(attempt);
    durable_id constant uuid := attempt ->> 'durable_id';
    code constant text := attempt ->> 'sqlstate';
    millis constant bigint := 1000 * extract(epoch from now() - (attempt ->> 'began_at')::timestamptz);
    details constant text := ': event ' || coalesce(attempt ->> 'event_id', encode((inbox_parse(m.headers)).event_id, 'escape'))
        || case when millis > (attempt -> 'timeout_millis')::bigint
            then ': the attempt took ' || millis || ' ms, and the timeout for each statement or pause is ' || (attempt ->> 'timeout_millis') || ' ms'
            else '' end
        || ': ' || encode(cause, 'escape');
    delay_millis constant bigint := 100 * least(2 ^ least(m.delivery_count - 1, 7), 100);
begin
    if code in ('22I01', '22I02', '22I03')
        or inbox_count_rejections(durable_id, m.sequence, inbox_is_rejection(code, encode(cause, 'escape'))) >= 5
    then
        perform inbox_save_letter(attempt ->> 'consumer', durable_id, attempt ->> 'instance', m.delivery, m.sequence, m.unix_nanoseconds,
            m.subject, m.headers, null, m.payload, cause);
        return jsonb_build_object('reply_body', '+ACK', 'notice', 'never handled, see the table dead_letters' || details);
    end if;
    return jsonb_build_object('reply_body', inbox_format_nak(delay_millis), 'notice', 'not handled yet' || details);
end $$;

-- Ends an attempt, in a new transaction. If inbox_finish was called, the attempt has its result as "transaction". After an error, it has "error"
-- in base64 and any "sqlstate". 22I03 says that the event can never be handled.
--
-- It returns the next state. Commit, log any "notice", and then publish "reply_body" to the message's reply subject.
create or replace function inbox_answer(client_attempt text) returns text language plpgsql set search_path from current as $$
declare
    attempt constant jsonb := jsonb_strip_nulls(client_attempt::jsonb);
    state constant jsonb := attempt - '{message, event, result, event_id, letter, began_at, transaction, error, sqlstate, notice, reply_body}'::text[];
    letter constant bigint := attempt -> 'letter';
    cause bytea := decode(attempt ->> 'error', 'base64');
    doubt bytea := 'inbox_finish was not called';
    change jsonb := jsonb_build_object('has_retries', letter is not null);
begin
    perform inbox_limit((attempt -> 'timeout_millis')::int);
    if attempt -> 'transaction' is not null then
        doubt := convert_to(inbox_check_commit(attempt ->> 'transaction'), 'UTF8');
    end if;
    -- The cause is null only if the attempt has committed.
    cause := case when doubt is not null then coalesce(cause, doubt) end;
    if attempt ->> 'sqlstate' = '55I01' then
        change := inbox_step('wait') || '{"reply_body" : "-NAK"}';
    elsif attempt -> 'message' is not null and cause is not null then
        change := inbox_answer_failure(attempt, cause);
    elsif attempt -> 'message' is not null then
        change := inbox_answer_commit(attempt);
    elsif letter > 0 and cause is null then
        change := change || jsonb_build_object('notice', concat('handled a dead letter: id ', letter,
            ', but an error has followed the commit: ' || encode(decode(attempt ->> 'error', 'base64'), 'escape')));
    elsif letter > 0 then
        perform inbox_reschedule(letter, cause, attempt ->> 'sqlstate' is not distinct from '22I03', false);
        change := change || jsonb_build_object('notice', 'a dead letter has failed again: id ' || letter || ': ' || encode(cause, 'escape'));
    elsif cause is not null then
        change := change || jsonb_build_object('notice', 'can''t use the table dead_letters: ' || encode(cause, 'escape'));
    end if;
    return state || change;
end $$;
