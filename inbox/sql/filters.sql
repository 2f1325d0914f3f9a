-- A durable consumer's filters
--
-- The filters are the union of the subjects that the running processes announce. A subject is added at once, and dropped only after a
-- process has seen it unwanted for a while.

create or replace function inbox_texts(list jsonb) returns text[] language sql immutable as $$
    select array(select jsonb_array_elements_text(nullif(list, 'null')))
$$;

-- Returns the filters of a config, sorted. A config without a filter has ">".
create or replace function inbox_get_filters(config jsonb) returns text[] language sql immutable set search_path from current as $$
    select inbox_widest(coalesce(nullif(inbox_texts(config -> 'filter_subjects'), '{}'), array[coalesce(nullif(config ->> 'filter_subject', ''), '>')]))
$$;

create or replace function inbox_set_metadata(config jsonb, name text, value text) returns jsonb language sql immutable as $$
    select config || jsonb_build_object('metadata', coalesce(nullif(config -> 'metadata', 'null'), '{}') || jsonb_build_object(name, value))
$$;

-- Returns the config with these filters. If they differ from the config's, the metadata notes that the library has written them.
create or replace function inbox_set_filters(config jsonb, filters text[]) returns jsonb language sql immutable set search_path from current as $$
    select case when filters = inbox_get_filters(config) then config else
        inbox_set_metadata(config - 'filter_subject' - 'filter_subjects', 'inbox.filters', array_to_string(filters, ' ')) || case
            when filters = '{>}' then '{}'
            when cardinality(filters) = 1 then jsonb_build_object('filter_subject', filters[1])
            else jsonb_build_object('filter_subjects', filters) end
        end
$$;

-- Reports whether somebody has set several filters by hand, and all wanted subjects are among them. Such a list stays, and handlers get
-- the events of all its filters.
create or replace function inbox_is_operators_list(config jsonb, wanted text[]) returns boolean
language sql immutable set search_path from current as $$
    select cardinality(filters) > 1 and not exists (select from unnest(wanted) as subject where subject <> all (filters))
        and exists (select from unnest(filters) as filter where filter <> all (written))
    from inbox_get_filters(config) as filters, string_to_array(coalesce(config #>> '{metadata, inbox.filters}', ''), ' ') as written
$$;

-- Returns why NATS couldn't filter for these subjects at once, or null.
create or replace function inbox_find_conflict(own text[], wanted text[]) returns text language sql immutable set search_path from current as $$
    select 'the subjects ' || one || ' and ' || other || ' overlap, and neither covers the other: change one, or use a subject that covers both'
        || case when other <> all (own) then '. Other processes have ' || other || ': to replace that subject, stop them first' else '' end
    from unnest(own) as one, unnest(wanted) as other where inbox_conflicts(one, other) limit 1
$$;

-- Chooses the filters, given the subjects that are wanted.
create or replace function inbox_choose_filters(request jsonb, wanted text[]) returns text[]
language plpgsql immutable set search_path from current as $$
declare
    config constant jsonb := request #> '{info, config}';
    -- On a stream with interest retention, dropping a subject deletes its messages, so the process must hold all that were delivered.
    expired constant text[] := case when (request #> '{info, num_ack_pending}')::int <= (request -> 'held')::int then inbox_texts(request -> 'drop') end;
begin
    if inbox_is_operators_list(config, wanted) then
        return inbox_get_filters(config);
    elsif config #> '{metadata, inbox.id}' is null and (request #> '{info, delivered, consumer_seq}')::bigint = 0 then
        return inbox_widest(wanted); -- no process has used this durable consumer
    end if;
    return inbox_widest(wanted || array(select filter from unnest(inbox_get_filters(config)) as filter
        where (filter = any (expired)) is not true and not exists (select from unnest(wanted) as subject where inbox_conflicts(filter, subject))));
end $$;

-- Says what new filters mean for the events, or returns null if the durable consumer has them already.
create or replace function inbox_describe_change(info jsonb, filters text[]) returns text language sql stable set search_path from current as $$
    select 'changing the durable consumer''s filters from ' || array_to_string(old_filters, ' ') || ' to ' || array_to_string(filters, ' ')
        || case when inbox_uncovered(old_filters, filters) <> '{}' then '. Events that no longer match are skipped' else '' end
        || case when inbox_uncovered(filters, old_filters) <> '{}'
            then '. Of a new subject, only messages after ' || (info #>> '{delivered, stream_seq}') || ' are handled' else '' end
    from inbox_get_filters(info -> 'config') as old_filters where old_filters <> filters
$$;

-- Returns the first sequence that a subject has missed while it was dropped, if one of the filters brings it back. Otherwise null.
create or replace function inbox_find_missed(durable_id uuid, filters text[]) returns bigint language sql stable set search_path from current as $$
    select min(dropped.skipped_from) from inbox_subjects as dropped, unnest(filters) as filter
    where dropped.durable = durable_id and inbox_overlaps(dropped.subject, filter)
        and not inbox_any_covers(array(select subject from inbox_subjects where durable = durable_id and skipped_from is null), filter)
$$;

-- Makes inbox_subjects agree with the filters, and reports whether that has changed anything. A new subject begins at first_new.
create or replace function inbox_record_filters(d inbox_durables, filters text[], first_new bigint) returns boolean
language plpgsql set search_path from current as $$
declare
    has_changed boolean;
begin
    insert into inbox_subjects (durable, subject, first_sequence) select d.id, filter, first_new from unnest(filters) as filter
    where not exists (select from inbox_subjects where (durable, subject) = (d.id, filter));
    has_changed := found;
    update inbox_subjects set skipped_from = case when skipped_from is null then (inbox_place(d.id)).sequence + 1 end
    where durable = d.id and inbox_any_covers(filters, subject) = (skipped_from is not null);
    has_changed := has_changed or found;
    if has_changed then
        -- A change of the filters can release followers. Ask for a retry of each order key's first one that the filters have.
        update dead_letters set retry = true where id = any (array(
            select min(id) from dead_letters where (consumer, stream) = (d.consumer, d.stream) and is_follower
            group by coalesce(order_key, int8send(id)), inbox_is_wanted(consumer, stream, subject) having bool_and(inbox_is_wanted(consumer, stream, subject))));
    end if;
    return has_changed;
end $$;

-- Decides on a message whose subject the process doesn't have. It returns one of these:
--
--     wanted     another process wants the message, so give it back
--     undecided  keep it, and ask again
--     dropped    acknowledge it after the commit
create or replace function inbox_offer(consumer_name text, durable_id uuid, instance text, message_delivery bigint, message_sequence bigint,
    unix_nanoseconds bigint, message_subject bytea, headers bytea, payload bytea) returns text language plpgsql set search_path from current as $$
declare
    d constant inbox_durables := inbox_verify(durable_id, instance);
    escaped constant text := encode(message_subject, 'escape');
begin
    if exists (select from unnest(inbox_announced(d.id)) as filter where inbox_matches(filter, escaped)) then
        return 'wanted';
    end if;
    if (select bool_and(skipped_from is not null) from inbox_subjects where durable = d.id and inbox_matches(subject, escaped)) is not true then
        return 'undecided';
    end if;
    update inbox_subjects set skipped_from = message_sequence where durable = d.id and inbox_matches(subject, escaped) and skipped_from > message_sequence;
    if d.retention = 'limits' then
        insert into inbox_places (durable, sequence, handled, delivery) values (d.id, 0, array[message_sequence], message_delivery);
    else -- the ack may delete the message
        perform inbox_save_letter(consumer_name, d.id, instance, message_delivery, message_sequence, unix_nanoseconds, message_subject, headers, null, payload, null);
    end if;
    return 'dropped';
end $$;
