-- The check for a client without a library
--
-- docs/other-languages.md has the steps. The client keeps a state, which is JSON. It begins as the client's settings, and each call of
-- inbox_check or inbox_answer returns the next one.

-- Returns a "notice" for the client to log, unless it equals the last one. Each step "ready" resets that.
create or replace function inbox_notice_once(state jsonb, message text) returns jsonb language sql immutable as $$
    select case when message <> coalesce(state ->> 'last_notice', '') then jsonb_build_object('notice', message, 'last_notice', message) else '{}' end
$$;

-- Returns the step that ends a process because of the durable consumer's subjects, or null. At the start, filters that differ from the
-- process's subjects pass only if old_subjects is set, and has those that the process lacks. Later, every change by the inbox passes.
create or replace function inbox_compare_subjects(request jsonb) returns jsonb language plpgsql stable set search_path from current as $$
declare
    filters constant text[] := inbox_get_filters(request #> '{info, config}');
    own constant text[] := inbox_widest(inbox_texts(request -> 'subjects'));
    old_subjects constant text[] := inbox_texts(request -> 'old_subjects');
    are_written_by_inbox constant boolean := request #>> '{info, config, metadata, inbox.filters}' = array_to_string(filters, ' ');
begin
    if request -> 'info' = 'null' or filters = own or old_subjects <> '{}' and arraycontained(filters, own || old_subjects)
        or (request -> 'has_passed_subject_check')::boolean and are_written_by_inbox
    then
        return null;
    end if;
    return inbox_step('fail', 'the durable consumer has the subjects ' || array_to_string(filters, ' ') || ', and this process has '
        || array_to_string(own, ' ') || '. If another service uses that durable consumer, give this service another name. '
        || 'To change the subjects, or to roll a change back, set old_subjects to the durable consumer''s subjects');
end $$;

-- Times how long the same filters have been unwanted, and lists them in "drop" after 30 s. The time begins again after a gap between two
-- checks, since the process that wants them may have been cut off from Postgres, too.
create or replace function inbox_time_unwanted(state jsonb, unwanted jsonb) returns jsonb language sql stable as $$
    select jsonb_build_object('checked_at', now(), 'unwanted_since', since, 'drop', case when since < now() - interval '30 s' then unwanted end)
    from coalesce(case when state -> 'unwanted' = unwanted and (state ->> 'checked_at')::timestamptz > now() - interval '15 s'
        then (state ->> 'unwanted_since')::timestamptz end, now()) as since
$$;

-- Returns the next step of inbox_plan for a state that has the durable consumer's info.
create or replace function inbox_plan_for_client(state jsonb) returns jsonb language plpgsql set search_path from current as $$
declare
    request constant jsonb := state || jsonb_build_object('held', 0,
        'limits', jsonb_build_object('max_ack_pending', 1, 'ack_wait', ((state -> 'timeout_millis')::bigint + 1000) * 1000000));
    step constant jsonb := coalesce(inbox_compare_subjects(request), inbox_choose_step(request) || '{"has_passed_subject_check" : true}');
begin
    if step ->> 'step' = 'missing' then -- create it again, as a restart would
        return inbox_step('again') || '{"is_start" : true}';
    elsif step ->> 'step' <> 'ready' then
        return step;
    elsif inbox_texts(step -> 'subjects') <> inbox_widest(inbox_texts(state -> 'subjects')) then
        return inbox_step('fail', 'the durable consumer''s filters were set by hand: change them by hand, or give this process the same subjects');
    -- NATS keeps the order only with one unacknowledged message at a time.
    elsif (request #> '{info, config, max_ack_pending}')::int > 1 then
        return inbox_step('fail', 'another program has raised the durable consumer''s max_ack_pending: stop that one, and restart this service');
    elsif (request #> '{info, num_ack_pending}')::int > 1 then
        return inbox_step('stop', 'another program has left several messages unacknowledged, so their order is unknown. '
            || 'Let that program finish them, or run "' || inbox_statement('inbox_read_again', request) || '"');
    end if;
    return step - 'subjects' || '{"is_start" : false}' || inbox_time_unwanted(state, step -> 'unwanted');
end $$;

-- Returns the members that the state gets after NATS has answered its request.
create or replace function inbox_read_response(state jsonb) returns jsonb language plpgsql set search_path from current as $$
declare
    step constant text := state ->> 'step';
    response constant jsonb := (state ->> 'response')::jsonb;
    consumer_not_found constant text := '10014';
    stream_not_found constant text := '10059';
begin
    if step = 'read_durable' and response #>> '{error, err_code}' = consumer_not_found then
        return '{"info" : null}';
    elsif response #>> '{error, err_code}' = stream_not_found then
        return inbox_step('fail', 'the stream ' || (state ->> 'stream') || ' doesn''t exist: check its name and the NATS URL, or start the relay, which creates it');
    elsif step = 'report' and response -> 'error' is not null then
        return inbox_step('again') || '{"skips_report" : true}';
    elsif response -> 'error' is not null then
        raise using message = 'NATS has refused ' || (state ->> 'api') || ': ' || (response #>> '{error, description}');
    end if;
    return case step
        when 'read_durable' then jsonb_build_object('info', response)
        when 'read_stream' then inbox_step('again') || jsonb_build_object('stream_info', response)
        else inbox_step('again') end;
end $$;

-- Returns the members that the state gets at the start of a transaction. The first transaction of a check takes no lock.
create or replace function inbox_begin_check(state jsonb) returns jsonb language plpgsql set search_path from current as $$
declare
    locked_steps constant int := case when state ->> 'step' = 'again' then coalesce((state -> 'locked_steps')::int, 0) + 1 else 0 end;
begin
    perform inbox_limit(11000); -- the transaction can have two requests to NATS
    if locked_steps > 20 then
        raise 'the durable consumer''s config doesn''t stay as the inbox writes it: check what else changes it';
    elsif locked_steps > 0 then
        perform inbox_lock_durable(state ->> 'stream', state ->> 'durable');
        -- Above read committed, this write fails if the lock's previous holder has committed after our snapshot.
        perform inbox_lease(concat_ws(' ', 'check', state ->> 'stream', state ->> 'durable'), state ->> 'process', 0);
    end if;
    return jsonb_build_object('step', 'read_durable', 'locked_steps', locked_steps,
        'api', 'CONSUMER.INFO.' || (state ->> 'stream') || '.' || (state ->> 'durable'));
end $$;

-- Takes the next step of a check. While the result has "api", send its "body" there, and call this again in the same transaction, with
-- NATS's "response". Then commit, log any "notice", and act on "step":
--
--     again   call this again, in a new transaction
--     ready   handle events, and check again in 5 s
--     fail    end the process with "reason"
--     others  handle no event, and check again in a second
create or replace function inbox_check(client_state text) returns text language plpgsql set search_path from current as $$
declare
    given constant jsonb := client_state::jsonb;
    state jsonb := jsonb_build_object('durable', given -> 'consumer', 'process', gen_random_uuid(), 'is_start', true, 'timeout_millis', 10000)
        || jsonb_strip_nulls(given - '{api, body, response, notice, reason, remedy, reply_body}'::text[]);
    change jsonb;
    message text;
    nats_name constant text := E'^[^\\s.*>/]+$';
begin
    if (state ->> 'stream' ~ nats_name and state ->> 'durable' ~ nats_name and inbox_texts(state -> 'subjects') <> '{}') is not true then
        return inbox_step('fail', 'set the subjects, and give the stream and the consumer names without spaces, dots, slashes and wildcards');
    end if;
    change := case when given -> 'response' is null then inbox_begin_check(state) else inbox_read_response(given) end;
    if change -> 'info' is not null then
        begin
            change := inbox_plan_for_client(state || change);
            if change ->> 'step' <> 'ready' and (state -> 'locked_steps')::int = 0 then
                raise sqlstate '55I02';
            end if;
        exception when sqlstate '55I02' then -- that has undone the plan's writes
            change := inbox_step('again');
        end;
    end if;

    message := case
        when change ->> 'step' = 'fail' then null
        when change ->> 'step' = 'stop' then 'stopped until an operator decides: ' || (change ->> 'reason')
        when change ->> 'step' = 'ready' and (state -> 'is_start')::boolean then 'consuming'
        else coalesce(change ->> 'reason', change ->> 'notice') end;
    change := change - 'notice' || case change ->> 'step'
        when 'read_stream' then jsonb_build_object('api', 'STREAM.INFO.' || (state ->> 'stream'))
        when 'ready' then '{"stream_info" : null, "skips_report" : null, "last_notice" : null}'
        else '{}' end;
    return jsonb_strip_nulls(state || change || inbox_notice_once(state, message));
end $$;
