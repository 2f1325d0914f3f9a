-- Marks of events that an operator has set aside

-- Has the libraries save an event as a dead letter, instead of handling it. That applies to its next attempt within an hour.
create or replace function inbox_set_aside(consumer_name text, id text, event_source text default null) returns text
language plpgsql set search_path from current as $$
begin
    update inbox_durables set marked_at = clock_timestamp() where consumer = consumer_name and state <> 'replaced';
    if not found then
        raise using errcode = 'undefined_object', message = 'this inbox has no consumer ' || quote_nullable(consumer_name)
            || ' that uses a library of 1.3.0 or later: check the name, the database and the schema';
    elsif coalesce(id, '') = '' then
        raise 'the id is empty: pass the event''s id, as the consumer logs it' using errcode = 'invalid_parameter_value';
    end if;
    delete from inbox_marks where marked_at < now() - interval '1 hour';
    insert into inbox_marks (consumer, event_id, source) values (consumer_name, id, event_source);
    -- The id can't be validated: the inbox has no row for an event whose attempts have all been rolled back.
    return 'the request is recorded, and expires in an hour. The event ' || quote_literal(id) || ' becomes a dead letter at its next attempt. '
        || 'If dead_letters lacks it after a minute, compare this id with the one in the consumer''s log';
end $$;

create or replace function inbox_refuse_marked(consumer_name text, key_source text, key_id text) returns void language plpgsql stable as $$
begin
    if exists (select from inbox_marks
        where (consumer, event_id) = (consumer_name, key_id) and coalesce(source, key_source) = key_source and marked_at > now() - interval '1 hour')
    then
        raise 'an operator has set the event aside' using errcode = '22I02';
    end if;
end $$;
