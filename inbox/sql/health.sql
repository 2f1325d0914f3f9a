-- Health
--
-- The relay shows all consumers' dead letters, but can't read their databases. So the durable consumer's metadata has these entries:
--
--     inbox.name, inbox.schema  the consumer's name and the inbox's schema, unless they are the durable consumer's name and "public"
--     inbox.dead_letters        three numbers: failed events, followers, and the Unix time. It is missing if there are no dead letters
--
-- An error's text can hold personal data, and is left out.

-- Returns the first two of those numbers, or null if the durable consumer has no dead letters. It stops counting at 100,000.
create or replace function inbox_count_letters(d inbox_durables, filters text[], max_count int default 100000) returns text
language sql stable set search_path from current as $$
    select count(*) filter (where not is_follower) || ' ' || count(*) filter (where is_follower)
    from (select is_follower from dead_letters
        where consumer = d.consumer and coalesce(stream, d.stream) = d.stream
            -- Several durable consumers can have one consumer's name, as with partitions. Then count only this one's subjects.
            and (not exists (select from inbox_durables where (consumer, stream, state) = (d.consumer, d.stream, 'linked') and id <> d.id)
                or exists (select from unnest(filters) as filter where inbox_matches(filter, subject)))
        order by id limit max_count) as letters
    having count(*) > 0
$$;

-- Returns the value for inbox.dead_letters. It changes at once if the count leaves or reaches 0, once a minute for other changes, and
-- otherwise hourly. The relay ignores it after two hours.
create or replace function inbox_describe_letters(d inbox_durables, config jsonb) returns text language plpgsql stable set search_path from current as $$
declare
    reported constant text := config #>> '{metadata, inbox.dead_letters}';
    seconds constant bigint := floor(extract(epoch from now()));
    age constant bigint := abs(seconds - substring(reported collate "C" from '^[0-9]+ [0-9]+ ([0-9]{1,12})$')::bigint);
    counts text;
begin
    if inbox_count_letters(d, inbox_get_filters(config), 1) is null then
        return null;
    elsif age < 60 then
        return reported;
    end if;
    counts := inbox_count_letters(d, inbox_get_filters(config));
    if age < 3600 and starts_with(reported, counts || ' ') then
        return reported;
    end if;
    return counts || ' ' || seconds;
end $$;

-- Returns the step that brings those entries up to date, or null.
create or replace function inbox_plan_health(d inbox_durables, request jsonb) returns jsonb language plpgsql stable set search_path from current as $$
declare
    config constant jsonb := request #> '{info, config}';
    metadata constant jsonb := jsonb_strip_nulls((config -> 'metadata') || jsonb_build_object(
        'inbox.name', nullif(d.consumer, d.name),
        'inbox.schema', nullif(current_schema(), 'public'),
        'inbox.dead_letters', inbox_describe_letters(d, config)));
begin
    if metadata = config -> 'metadata' or (request -> 'skips_report')::boolean then
        return null;
    end if;
    return inbox_request_config(request, 'update', config || jsonb_build_object('metadata', metadata)) || '{"step" : "report"}';
end $$;
