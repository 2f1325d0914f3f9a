-- Subjects

-- Reports whether the first filter matches every subject that the second one does. The second can also be a message's subject.
create or replace function inbox_covers(wide text, narrow text) returns boolean language plpgsql immutable strict as $$
declare
    wide_tokens constant text[] := string_to_array(wide, '.');
    narrow_tokens constant text[] := string_to_array(narrow, '.');
begin
    for i in 1 .. least(cardinality(wide_tokens), cardinality(narrow_tokens)) loop
        if wide_tokens[i] = '>' then
            return true;
        elsif wide_tokens[i] <> narrow_tokens[i] and (wide_tokens[i] <> '*' or narrow_tokens[i] = '>') then
            return false;
        end if;
    end loop;
    return cardinality(wide_tokens) = cardinality(narrow_tokens);
end $$;

create or replace function inbox_any_covers(filters text[], narrow text) returns boolean
language plpgsql immutable set search_path from current as $$
begin
    return exists (select from unnest(filters) as wide where inbox_covers(wide, narrow));
end $$;

-- Returns the filters that none of the others covers.
create or replace function inbox_uncovered(filters text[], others text[]) returns text[] language sql immutable set search_path from current as $$
    select array(select filter from unnest(filters) as filter where not inbox_any_covers(others, filter))
$$;

-- Reports whether some subject matches both filters.
create or replace function inbox_overlaps(one text, other text) returns boolean language sql immutable as $$
    select (cardinality(x) = cardinality(y) or '>' = any (x[1 : cardinality(y)] || y[1 : cardinality(x)]))
        and not exists (select from unnest(x, y) as token (a, b) where a <> b and a not in ('*', '>') and b not in ('*', '>'))
    from string_to_array(one, '.') as x, string_to_array(other, '.') as y
$$;

-- Reports whether the filters overlap, and neither covers the other. nats-server 2.10 refuses such a pair.
create or replace function inbox_conflicts(one text, other text) returns boolean language sql immutable set search_path from current as $$
    select inbox_overlaps(one, other) and not inbox_covers(one, other) and not inbox_covers(other, one)
$$;

-- Returns the filters that no other one covers, sorted.
create or replace function inbox_widest(filters text[]) returns text[] language sql immutable set search_path from current as $$
    select array(select distinct f collate "C" from unnest(filters) as f where not inbox_any_covers(array_remove(filters, f), f) order by 1)
$$;

-- Reports whether a filter matches a message's subject. The subject is in the encoding "escape", as in dead_letters.
create or replace function inbox_matches(filter text, escaped_subject text) returns boolean
language plpgsql stable set search_path from current as $$
begin
    return filter = '>' or inbox_covers(encode(convert_to(filter, pg_client_encoding()), 'escape'), escaped_subject);
end $$;

-- Says which subjects a process wants, for the next 15 s. Pass no subjects when the process stops.
create or replace function inbox_announce(durable_id uuid, process_id text, wanted text[]) returns void
language sql set search_path from current as $$
    delete from inbox_announcements where process in (select process from inbox_announcements where expires_at < now() for update skip locked);
    insert into inbox_announcements values (process_id, durable_id, wanted, now() + interval '15 s')
    on conflict (process) do update set durable = excluded.durable, subjects = excluded.subjects, expires_at = excluded.expires_at;
$$;

-- Returns the subjects that the running processes of a durable consumer want.
create or replace function inbox_announced(durable_id uuid) returns text[] language sql stable set search_path from current as $$
    select array(select distinct unnest(subjects) from inbox_announcements where durable = durable_id and expires_at > now())
$$;

-- Reports whether one of a consumer's durable consumers has a filter for a message. A null stream stands for any.
create or replace function inbox_is_wanted(consumer_name text, stream_name text, escaped_subject text) returns boolean
language plpgsql stable set search_path from current as $$
begin
    return exists (select from inbox_durables as d join inbox_subjects as s on s.durable = d.id
        where d.consumer = consumer_name and d.stream = coalesce(stream_name, d.stream) and d.state <> 'replaced'
            and s.skipped_from is null and inbox_matches(s.subject, escaped_subject));
end $$;
