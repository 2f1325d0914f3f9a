-- The check of a durable consumer
--
-- A process reads the durable consumer's info, and passes it to inbox_plan, which returns the next step. The process commits if that is
-- "ready". Otherwise it rolls back, and repeats all steps under inbox_lock_durable, each in a transaction with a fresh info.
--
--     ready        events may be handled
--     again        commit, and ask again
--     request      send "body" to "api" of JetStream. Commit only if that succeeds, and ask again
--     report       is like request. If that fails, log it, and ask again with "skips_report"
--     read_stream  ask again, with the stream's info or the error as "stream_info"
--     stop         commit, log "reason", and handle no event: an operator must decide
--     wait         commit, log "reason" if there is one, and handle no event until a later check
--     missing      the durable consumer was deleted while this process ran
--     fail         end the process with "reason"
--
-- A step can have a "notice" to log, and a "remedy" to add if NATS denies its request.

-- NATS can't compare and swap a config, so changes take turns.
create or replace function inbox_lock_key(stream_name text, durable_name text) returns bigint language sql immutable as $$
    select hashtextextended('outbox-relay inbox ' || stream_name || ' ' || durable_name, 0)
$$;

create or replace function inbox_lock_durable(stream_name text, durable_name text) returns void language sql set search_path from current as $$
    select pg_advisory_xact_lock(inbox_lock_key(stream_name, durable_name))
$$;

create or replace function inbox_step(step text, reason text default null) returns jsonb language sql immutable as $$
    select jsonb_strip_nulls(jsonb_build_object('step', step, 'reason', reason))
$$;

create or replace function inbox_shell_word(word text) returns text language sql immutable as $$
    select case when word collate "C" ~ '^[A-Za-z0-9_][A-Za-z0-9_-]*$' then word else '''' || replace(word, '''', '''"''"''') || '''' end
$$;

-- Returns the statement with which an operator calls a function for this durable consumer.
create or replace function inbox_statement(function_name text, request jsonb) returns text language sql stable set search_path from current as $$
    select 'select ' || quote_ident(current_schema()) || '.' || function_name
        || '(' || quote_literal(request ->> 'stream') || ', ' || quote_literal(request ->> 'durable') || ');'
$$;

-- Says how to get the events after a place from the outbox.
create or replace function inbox_advise_replay(stored timestamptz) returns text language sql stable as $$
    select 'publish their rows again with "outbox-relay replay '
        || coalesce('--from ' || to_char((stored - interval '1 hour') at time zone 'UTC', 'YYYY-MM-DD"T"HH24":"MI":"SS"Z"'), '--all')
        || '": those events then come after newer ones'
$$;

-- Returns the step that creates or updates a durable consumer.
create or replace function inbox_request_config(request jsonb, action text, config jsonb) returns jsonb language sql immutable as $$
    select jsonb_build_object('step', 'request',
        'api', 'CONSUMER.CREATE.' || (request ->> 'stream') || '.' || (request ->> 'durable') || coalesce('.' || (config ->> 'filter_subject'), ''),
        'body', jsonb_build_object('stream_name', request -> 'stream', 'action', action, 'config', config)::text)
$$;

-- Sets the limits, but only at a start: processes with different options would change them back and forth.
create or replace function inbox_set_limits(config jsonb, request jsonb) returns jsonb language sql immutable as $$
    -- A backoff would replace ack_wait. With a max_deliver, an outage would lose events.
    select case when (request -> 'is_start')::boolean
        then config - 'backoff' || (request -> 'limits') || '{"ack_policy" : "explicit", "max_deliver" : -1}' else config end
$$;

create or replace function inbox_plan_creation(request jsonb) returns jsonb language plpgsql set search_path from current as $$
declare
    planned constant inbox_durables := inbox_find_planned(request);
    config jsonb := planned.config;
    notice text;
begin
    if config is null and not (request -> 'is_start')::boolean then
        return inbox_step('missing');
    elsif planned.id is null then
        perform inbox_add_planned(request);
        return inbox_step('again');
    elsif config is null then
        config := inbox_set_filters(jsonb_build_object('durable_name', request -> 'durable') || inbox_choose_start(request),
            inbox_widest(inbox_texts(request -> 'subjects')));
        if (inbox_find_previous(request)).id is not null then
            notice := 'the durable consumer was missing, and is created again. It begins at '
                || coalesce(config ->> 'opt_start_time', 'message ' || (config ->> 'opt_start_seq'), 'the oldest message')
                || '. If the stream has interest retention, it has lost the events since the deletion: send them with "outbox-relay replay --from TIME"';
        end if;
    end if;
    config := inbox_set_metadata(inbox_set_metadata(inbox_set_limits(config, request), 'inbox.id', planned.id::text), 'inbox.instance', inbox_instance());
    return inbox_request_config(request, 'create', config) || jsonb_strip_nulls(jsonb_build_object('notice', notice));
end $$;

-- Carries out an operator's inbox_read_again. d's id is null if the durable consumer belongs to another database.
create or replace function inbox_plan_rereading(d inbox_durables, request jsonb) returns jsonb language plpgsql set search_path from current as $$
declare
    info constant jsonb := request -> 'info';
    place constant record := inbox_place(d.id);
    policy constant text := request #>> '{stream_info, config, retention}';
    start jsonb := jsonb_build_object('deliver_policy', 'by_start_sequence', 'opt_start_seq', place.sequence + 1);
begin
    if request -> 'stream_info' is null then
        return inbox_step('read_stream');
    elsif policy is null then
        return inbox_step('stop', 'can''t go back in the stream, since NATS has denied a request: ' || (request #>> '{stream_info, error}')
            || '. Allow the NATS user $JS.API.STREAM.INFO.' || (request ->> 'stream') || ' and $JS.API.CONSUMER.DELETE.'
            || (request ->> 'stream') || '.' || (request ->> 'durable') || ', as in deploy/nats/consumer.conf');
    elsif policy <> 'limits' then
        return inbox_step('stop', 'can''t go back in the stream: with work queue or interest retention, acknowledged messages are deleted. Run "'
            || inbox_statement('inbox_continue', request) || '", and then ' || inbox_advise_replay(place.stored_at));
    end if;
    if d.id is null then
        start := inbox_choose_start(request);
    elsif place.sequence = 0 then
        start := inbox_start(info);
    end if;
    perform inbox_go_back(d, request, inbox_get_filters(info -> 'config'), start);
    return inbox_step('again') || jsonb_build_object('notice', 'reading the stream again, after message ' || coalesce(place.sequence, 0) || case
        when (request #> '{stream_info, state, first_seq}')::bigint > coalesce(place.sequence, 0) + 1
        then '. The stream no longer has all those messages, so also ' || inbox_advise_replay(place.stored_at) else '' end);
end $$;

-- Says when a new durable consumer's history begins, if its stream has lost messages that it would have read. Otherwise it returns null.
create or replace function inbox_describe_history(request jsonb) returns text language plpgsql stable set search_path from current as $$
declare
    state constant jsonb := request #> '{stream_info, state}';
    start constant jsonb := inbox_start(request -> 'info');
    first_sequence constant bigint := state -> 'first_seq';
    begins_at constant timestamptz := case when (state -> 'messages')::bigint > 0 then (state ->> 'first_ts')::timestamptz else now() end;
    remedy constant text := '. If this consumer needs every event, see docs/consumer-recipes.md#a-consumer-that-needs-the-whole-history';
begin
    -- A work queue removes the messages that other consumers have handled, and keeps those of a new one.
    if request #>> '{stream_info, config, retention}' = 'workqueue' then
        return null;
    elsif first_sequence > coalesce((start -> 'opt_start_seq')::bigint, 1) and begins_at > coalesce((start ->> 'opt_start_time')::timestamptz, '-infinity') then
        return 'this new consumer''s history begins at ' || to_char(begins_at at time zone 'UTC', 'YYYY-MM-DD"T"HH24":"MI":"SS"Z"')
            || ': the stream no longer has the messages before sequence ' || first_sequence || remedy;
    elsif start ->> 'deliver_policy' = 'all' and (state -> 'num_deleted')::bigint > 0 then
        return 'this new consumer''s history can have gaps: the stream has removed ' || (state ->> 'num_deleted') || ' of its messages' || remedy;
    end if;
    return null;
end $$;

-- Plans for a durable consumer that exists in NATS, and has no linked row.
create or replace function inbox_plan_link(request jsonb) returns jsonb language plpgsql set search_path from current as $$
declare
    nats_id constant text := request #>> '{info, config, metadata, inbox.id}';
    planned constant inbox_durables := inbox_find_planned(request);
    is_new constant boolean := (inbox_find_previous(request)).id is null and (request #> '{info, delivered, consumer_seq}')::bigint = 0;
    reason text;
begin
    if planned.replaces = coalesce(nats_id, request #>> '{info, created}') then
        return jsonb_build_object('step', 'request', 'api', 'CONSUMER.DELETE.' || planned.stream || '.' || planned.name,
            'remedy', 'the NATS user may not delete its durable consumer: run "nats consumer rm '
                || inbox_shell_word(planned.stream) || ' ' || inbox_shell_word(planned.name) || ' --force" as one who may, and the library creates it again');
    end if;
    -- NATS was restored, or another account has a durable consumer with the same names.
    update inbox_durables set state = 'linked' where id::text = nats_id and state = 'replaced';
    if found then
        return inbox_step('again');
    elsif planned.id is null then
        perform inbox_add_planned(request);
        return inbox_step('again');
    elsif nats_id is null or nats_id = planned.id::text or planned.decision = 'continue' then
        if is_new and request -> 'stream_info' is null then
            return inbox_step('read_stream');
        end if;
        perform inbox_link(planned, request);
        return inbox_step('again') || jsonb_strip_nulls(jsonb_build_object('notice', case when is_new then inbox_describe_history(request) end));
    elsif planned.decision = 'read again' then
        return inbox_plan_rereading(null, request);
    end if;
    reason := 'the durable consumer belongs to another database, or this database was restored, or the inbox''s tables were recreated. '
        || 'If another service uses that durable consumer, give this service another name. Otherwise run "' || inbox_statement('inbox_read_again', request)
        || '" to handle the events that this database lacks, or "' || inbox_statement('inbox_continue', request) || '" to skip them. '
        || 'Either statement stops a service that uses the durable consumer with another database';
    update inbox_durables set stop_reason = reason where id = planned.id and stop_reason is distinct from reason;
    return inbox_step('stop', reason);
end $$;

-- Waits while a process of another instance of the database may be pulling. It returns null if events may be handled.
create or replace function inbox_plan_admission(d inbox_durables, info jsonb) returns jsonb language plpgsql set search_path from current as $$
declare
    contested_for constant interval := inbox_admit(d, info);
begin
    if contested_for is null then
        return null;
    end if;
    -- Within that time, the pulls can be those of this database's own processes.
    return inbox_step('wait', case when contested_for > interval '7 s' then 'another process pulls from the durable consumer, and may use another database. '
        || 'If this database is a copy, stop this service. Otherwise stop that process, and this one takes over within a minute' end);
end $$;

-- Stops the durable consumer if the database lacks effects, and follows the operator's decision. It returns null if events may be handled.
create or replace function inbox_plan_recovery(d inbox_durables, request jsonb) returns jsonb language plpgsql set search_path from current as $$
declare
    info constant jsonb := request -> 'info';
    place record;
begin
    if d.decision = 'read again' then
        return inbox_plan_rereading(d, request);
    elsif d.decision = 'continue' and info #>> '{config, metadata, inbox.id}' is distinct from d.id::text then
        return inbox_request_config(request, 'update', inbox_set_metadata(info -> 'config', 'inbox.id', d.id::text));
    elsif d.decision = 'continue' then
        perform inbox_reset_place(d.id, info);
        update inbox_durables set stop_reason = null, decision = null where id = d.id;
        return inbox_step('again');
    elsif d.stop_reason is not null then
        return inbox_step('stop', d.stop_reason);
    elsif inbox_is_unadmitted(d, info) and starts_with(d.admitted, inbox_instance() || ', ') then
        -- Another instance has taken over from this one. Since the last check, each may have handled some of the events.
        delete from inbox_places where durable = d.id;
    end if;
    if not inbox_lacks_effects(d, info) then
        return inbox_plan_admission(d, info);
    end if;
    place := inbox_place(d.id);
    update inbox_durables set stop_reason = 'this database lacks the effects of acknowledged events, among the stream''s messages ' || place.sequence + 1
        || ' to ' || (info #>> array[case when place.unhandled = '{}' then 'ack_floor' else 'delivered' end, 'stream_seq'])
        || '. If it is a copy of the real database, stop this service. After a restore or a failover, run "'
        || inbox_statement('inbox_read_again', request) || '" to handle those events, or "' || inbox_statement('inbox_continue', request)
        || '" to skip them. If the outbox was restored, too, first see docs/restoring.md'
    where id = d.id;
    return inbox_step('again');
end $$;

-- Plans to read the stream again if the new filters bring a subject whose events the durable consumer has skipped. It returns null if an update will do.
create or replace function inbox_plan_returning_subject(d inbox_durables, request jsonb, filters text[]) returns jsonb
language plpgsql set search_path from current as $$
declare
    info constant jsonb := request -> 'info';
    missed_from constant bigint := inbox_find_missed(d.id, filters);
    -- Its first subject may have been a typo.
    is_unused constant boolean := (inbox_place(d.id)).delivery = 0 and (info #> '{ack_floor, consumer_seq}')::bigint = 0
        and inbox_uncovered(filters, inbox_get_filters(info -> 'config')) <> '{}';
    policy constant text := request #>> '{stream_info, config, retention}';
    start jsonb := inbox_start(info);
begin
    if missed_from is null and not is_unused then
        return null;
    elsif request -> 'stream_info' is null then
        return inbox_step('read_stream');
    elsif (request #> '{stream_info, state, last_seq}')::bigint < coalesce(missed_from, 1) then
        return null;
    elsif policy is null or policy = 'interest' then
        -- Add the subject all the same, so that the stream keeps its new events.
        update inbox_durables set stop_reason = 'a subject is back in the filters ' || array_to_string(filters, ' ')
            || ', and its events from message ' || missed_from || ' on were skipped while it was out. ' || case
                when policy is null then 'The stream''s info can''t be read: ' || (request #>> '{stream_info, error}')
                else 'The stream has interest retention, so it no longer has them' end
            || '. Run "' || inbox_statement('inbox_continue', request) || '", and then ' || inbox_advise_replay(null)
        where id = d.id and missed_from is not null;
        return null;
    end if;
    if not is_unused and missed_from > 1 and policy = 'limits' then
        start := jsonb_build_object('deliver_policy', 'by_start_sequence', 'opt_start_seq', least(missed_from, (inbox_place(d.id)).sequence + 1));
    end if;
    perform inbox_record_filters(d, filters, coalesce(case when not is_unused then missed_from end, 0));
    perform inbox_go_back(d, request, filters, start);
    return inbox_step('again') || jsonb_build_object('notice', 'reading the stream again, with a new durable consumer: the filters '
        || array_to_string(filters, ' ') || ' have a subject whose events were skipped'
        || case when policy = 'limits' and (request #> '{stream_info, state, first_seq}')::bigint > missed_from
            then '. The stream no longer has them all, so also ' || inbox_advise_replay(null) else '' end);
end $$;

-- Brings the filters, the limits and the metadata up to date. It returns null if they are.
create or replace function inbox_plan_update(d inbox_durables, request jsonb, wanted text[]) returns jsonb
language plpgsql set search_path from current as $$
declare
    info constant jsonb := request -> 'info';
    old_filters constant text[] := inbox_get_filters(info -> 'config');
    filters constant text[] := inbox_choose_filters(request, wanted);
    config jsonb := inbox_set_metadata(inbox_set_limits(inbox_set_filters(info -> 'config', filters), request), 'inbox.id', d.id::text);
    step jsonb;
    has_changed boolean;
begin
    -- Somebody else may have taken a subject out of the filters.
    update inbox_subjects set skipped_from = (inbox_place(d.id)).sequence + 1
    where durable = d.id and skipped_from is null and not inbox_any_covers(old_filters, subject);
    if found then
        return inbox_step('again');
    end if;
    step := inbox_plan_returning_subject(d, request, filters);
    if step is not null then
        return step;
    end if;
    if config #> '{metadata, inbox.id}' = info #> '{config, metadata, inbox.id}' and inbox_uncovered(old_filters, filters) <> '{}' then
        if request -> 'stream_info' is null then
            return inbox_step('read_stream');
        end if;
        update inbox_durables set retention = request #>> '{stream_info, config, retention}' where id = d.id;
    end if;
    has_changed := inbox_record_filters(d, filters, case when old_filters = filters then 0 else (info #> '{delivered, stream_seq}')::bigint + 1 end);

    -- An ack from before a failover can still be on its way. While the metadata names the old instance, each check
    -- looks for lost commits. So change it only once no ack is pending, or an event was handled since Postgres started.
    -- With concurrency, a lost commit may show only when the ack floor passes it, so the earlier messages must be handled, too.
    if config #> '{metadata, inbox.instance}' is null or (info -> 'num_ack_pending')::int = 0
        or (select place.placed_at > pg_postmaster_start_time() and place.sequence >= latest.admitted_after
            from inbox_place(d.id) as place, inbox_durables as latest where latest.id = d.id)
    then
        config := inbox_set_metadata(config, 'inbox.instance', inbox_instance());
    end if;
    if config <> info -> 'config' then
        return inbox_request_config(request, 'update', config) || jsonb_strip_nulls(jsonb_build_object('notice', inbox_describe_change(info, filters)));
    end if;
    return case when has_changed then inbox_step('again') end;
end $$;

create or replace function inbox_choose_step(request jsonb) returns jsonb language plpgsql set search_path from current as $$
declare
    info constant jsonb := nullif(request -> 'info', 'null');
    nats_id constant text := info #>> '{config, metadata, inbox.id}';
    own text[] := inbox_widest(inbox_texts(request -> 'subjects'));
    d inbox_durables;
    wanted text[];
    conflict text := inbox_find_conflict(own, own);
    step jsonb;
begin
    perform inbox_require_flush();
    -- These fail if a table is gone.
    perform from unnest('{inbox, dead_letters, inbox_leases, inbox_subjects, inbox_announcements, inbox_places, inbox_failures, inbox_marks}'::text[]) as name
    where name::regclass is null;
    if conflict is not null then
        return inbox_step('fail', conflict);
    elsif info is null then
        return inbox_plan_creation(request);
    elsif info #>> '{config, deliver_subject}' is not null or (info #> '{config, headers_only}')::boolean then
        return inbox_step('fail', 'the existing durable consumer with this name is a push consumer, or gets only headers: set the option for the durable consumer''s name to an unused one');
    elsif not (request -> 'is_start')::boolean and (coalesce((info #> '{config, max_ack_pending}')::int, 0) < 1 or (info #> '{config, max_deliver}')::int > 0) then
        return inbox_step('fail', 'its max_ack_pending or max_deliver was changed: restart this service, which resets them');
    end if;

    -- A durable consumer that is being taken over doesn't have its row's id yet.
    select * into d from inbox_durables where (stream, name) = (request ->> 'stream', request ->> 'durable') and state = 'linked'
        and (id::text = nats_id or created = info ->> 'created' and (nats_id is null or decision = 'continue'))
    order by added_at desc limit 1;
    if not found then
        return inbox_plan_link(request);
    elsif d.consumer <> request ->> 'consumer' and (request -> 'is_start')::boolean then
        update inbox_durables set consumer = request ->> 'consumer', pruned_until = null where id = d.id; -- all events are new to it
        return inbox_step('again');
    end if;

    perform inbox_announce(d.id, request ->> 'process', own);
    wanted := inbox_announced(d.id);
    conflict := inbox_find_conflict(own, inbox_widest(wanted));
    if conflict is not null then
        return inbox_step('fail', conflict);
    end if;
    step := coalesce(inbox_plan_recovery(d, request), inbox_plan_update(d, request, wanted), inbox_plan_health(d, request));
    if step is not null then
        return step;
    end if;

    if info #>> '{config, metadata, inbox.instance}' = inbox_instance() and pg_try_advisory_xact_lock(inbox_lock_key(d.stream, d.name)) then
        perform inbox_advance_place(locked, info) from inbox_durables as locked where id = d.id;
    end if;
    perform inbox_request_due_retries(d);
    if inbox_is_operators_list(info -> 'config', wanted) then
        own := inbox_get_filters(info -> 'config');
    end if;
    return jsonb_build_object('step', 'ready', 'durable_id', d.id, 'instance', inbox_instance(),
        'subjects', own,
        'unwanted', inbox_uncovered(inbox_get_filters(info -> 'config'), wanted || own),
        'has_retries', exists (select from dead_letters where consumer = request ->> 'consumer' and retry),
        'newest_mark', d.marked_at,
        'notice', case when (info -> 'num_redelivered')::int > 0
            then inbox_describe_blocker((info #> '{config, ack_wait}')::float8 / 1e9 * interval '1 s') end);
end $$;

-- Returns the next step of a check, as JSON. The request is JSON with these members:
--
--     consumer, stream, durable  the names
--     process                    a random id
--     subjects                   the process's own, with ">" for all
--     from                       the time at which a new durable consumer begins, or null
--     limits                     ack_wait and max_ack_pending, as in a config
--     is_start                   true until the process has had its first "ready"
--     drop                       the filters that the process has seen unwanted for 30 s
--     held                       the number of messages that it holds
--     skips_report               true for a while after the step "report" has failed
--     info                       the durable consumer's, or null if NATS has none
create or replace function inbox_plan(request text) returns text language sql set search_path from current as $$
    select inbox_choose_step(request::jsonb)::text
$$;
