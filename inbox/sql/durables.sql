-- Durable consumers
--
-- "request" is the argument of inbox_plan, and "info" is NATS's state of a durable consumer.

-- Returns the members of a config that say where a durable consumer began, in a form that begins there again.
create or replace function inbox_start(info jsonb) returns jsonb language sql immutable as $$
    select case when info #>> '{config, deliver_policy}' in ('new', 'last', 'last_per_subject')
        then jsonb_build_object('deliver_policy', 'by_start_time', 'opt_start_time', info -> 'created')
        else jsonb_strip_nulls(jsonb_build_object('deliver_policy', info #> '{config, deliver_policy}',
            'opt_start_time', info #> '{config, opt_start_time}', 'opt_start_seq', info #> '{config, opt_start_seq}')) end
$$;

-- Returns the newest row of a durable consumer that has existed in NATS. Its id is null if there is none.
create or replace function inbox_find_previous(request jsonb) returns inbox_durables language sql stable set search_path from current as $$
    select * from inbox_durables where (stream, name) = (request ->> 'stream', request ->> 'durable') and state <> 'planned'
    order by added_at desc limit 1
$$;

-- Returns the planned row of a durable consumer. Its id is null if there is none.
create or replace function inbox_find_planned(request jsonb) returns inbox_durables language sql stable set search_path from current as $$
    select * from inbox_durables where (stream, name) = (request ->> 'stream', request ->> 'durable') and state = 'planned'
    order by added_at desc limit 1
$$;

-- Adds a planned row. It must be committed before NATS gets its id, since an unknown id means another database.
create or replace function inbox_add_planned(request jsonb) returns uuid language sql set search_path from current as $$
    insert into inbox_durables (consumer, stream, name) values (request ->> 'consumer', request ->> 'stream', request ->> 'durable') returning id
$$;

-- Gives a planned row what the database knows of the durable consumer before it.
create or replace function inbox_inherit(planned_id uuid, previous inbox_durables) returns void language sql set search_path from current as $$
    update inbox_durables set state = 'replaced' where id = previous.id;
    update inbox_durables set first_start = previous.first_start, retention = previous.retention, marked_at = previous.marked_at,
        pruned_until = case when consumer = previous.consumer then previous.pruned_until end
    where id = planned_id;
    insert into inbox_subjects select planned_id, subject, first_sequence, skipped_from, pruned_sequence from inbox_subjects where durable = previous.id
    on conflict do nothing;
$$;

-- Links a planned row to the durable consumer that NATS has. Its position stays, since an operator may have chosen it.
create or replace function inbox_link(planned inbox_durables, request jsonb) returns void language plpgsql set search_path from current as $$
declare
    info constant jsonb := request -> 'info';
    previous constant inbox_durables := inbox_find_previous(request);
    is_ours constant boolean := info #>> '{config, metadata, inbox.id}' is not distinct from planned.id::text;
    has_gone_back constant boolean := is_ours and planned.config is not null;
begin
    perform inbox_reset_place(planned.id, info);
    if not has_gone_back then
        perform inbox_inherit(planned.id, previous);
        -- The stream may be a new one, whose sequences mean something else.
        update inbox_subjects as s set first_sequence = 0, skipped_from = case when skipped_from is not null then least(skipped_from, d.sequence + 1) end
        from inbox_durables as d where s.durable = d.id and d.id = planned.id;
    end if;
    update inbox_durables set state = 'linked', created = info ->> 'created', replaces = null, config = null, stop_reason = null,
        reread_until = case when has_gone_back then reread_until else 0 end,
        first_start = case when is_ours and not has_gone_back then inbox_start(info) else coalesce(first_start, inbox_start(info)) end
    where id = planned.id;
end $$;

-- Chooses where a missing durable consumer begins: where the first one did. Until an event is handled, the option "from" can make that earlier.
create or replace function inbox_choose_start(request jsonb) returns jsonb language plpgsql stable set search_path from current as $$
declare
    previous constant inbox_durables := inbox_find_previous(request);
    has_place constant boolean := exists (select from inbox_durables as d, inbox_place(d.id) as place
        where (d.stream, d.name) = (previous.stream, previous.name) and place.delivery > 0);
begin
    if previous.consumer = request ->> 'consumer' and (has_place or previous.first_start ->> 'deliver_policy' = 'all'
        or (previous.first_start ->> 'opt_start_time')::timestamptz <= (request ->> 'from')::timestamptz)
    then
        return previous.first_start;
    elsif request ->> 'from' is null then
        return '{"deliver_policy" : "all"}';
    end if;
    return jsonb_build_object('deliver_policy', 'by_start_time', 'opt_start_time', request -> 'from');
end $$;

-- Plans to delete a durable consumer, and to create it again with these filters and this start. d is its row, whose id is null if it
-- belongs to another database. Until the new one is linked, no process handles an event.
create or replace function inbox_go_back(d inbox_durables, request jsonb, filters text[], start jsonb) returns void
language plpgsql set search_path from current as $$
declare
    info constant jsonb := request -> 'info';
    planned_id constant uuid := coalesce((inbox_find_planned(request)).id, inbox_add_planned(request));
begin
    perform inbox_inherit(planned_id, d);
    update inbox_durables set stop_reason = null, decision = null where id in (d.id, planned_id);
    update inbox_durables set
        replaces = coalesce(info #>> '{config, metadata, inbox.id}', info ->> 'created'),
        config = inbox_set_filters((info -> 'config') - 'opt_start_time' - 'opt_start_seq', filters) || start,
        reread_until = greatest(d.reread_until, (info #> '{delivered, stream_seq}')::bigint)
    where id = planned_id;
end $$;

-- Records an operator's decision, for the next check of a running process.
create or replace function inbox_decide(stream_name text, durable_name text, choice text) returns text
language plpgsql strict set search_path from current as $$
begin
    update inbox_durables set decision = choice
    where (stream, name) = (stream_name, durable_name) and state <> 'replaced'
        and (stop_reason is not null or decision is not null or choice = 'read again' and state = 'linked');
    if not found then
        raise using errcode = 'object_not_in_prerequisite_state', message = 'this inbox has no stopped durable consumer '
            || quote_literal(durable_name) || ' of the stream ' || quote_literal(stream_name) || ': check the names, the database and the schema';
    end if;
    return 'recorded: a running process acts on it within seconds';
end $$;

-- Has a durable consumer read again the messages whose effects this database lacks.
create or replace function inbox_read_again(stream_name text, durable_name text) returns text language sql set search_path from current as $$
    select inbox_decide(stream_name, durable_name, 'read again')
$$;

-- Has a stopped durable consumer continue at its position, without the messages whose effects this database lacks.
create or replace function inbox_continue(stream_name text, durable_name text) returns text language sql set search_path from current as $$
    select inbox_decide(stream_name, durable_name, 'continue')
$$;
