-- Events that keep failing
--
-- With a time limit, such an event becomes a dead letter that is retried automatically. The times are kept here, so that they survive a change of
-- the process.

-- Records that a message's handler has failed, and reports whether to give the message up. since_success is how long ago a handler of the
-- calling process has succeeded, or null.
--
-- During an outage, all events fail. So after one is given up, the next waits until a handler has succeeded, or for a pause that doubles.
-- That doesn't apply with is_blocking, since no other handler then gets a chance.
create or replace function inbox_should_give_up(d inbox_durables, message_sequence bigint, time_limit interval, since_success interval,
    is_blocking boolean) returns boolean language plpgsql set search_path from current as $$
begin
    insert into inbox_failures (durable, sequence) values (d.id, message_sequence) on conflict do nothing;
    if not exists (select from inbox_failures where (durable, sequence) = (d.id, message_sequence) and since <= now() - time_limit) then
        return false;
    end if;
    update inbox_durables set gave_up_at = now(), give_up_pause = 2 * time_limit
    where id = d.id and (is_blocking or gave_up_at is null or gave_up_at < now() - since_success);
    if not found then
        update inbox_durables set gave_up_at = now(), give_up_pause = 2 * give_up_pause where id = d.id and gave_up_at + give_up_pause <= now();
    end if;
    return found;
end $$;

-- Saves the message of a failed attempt, and returns "dead_letter" or "repeat". It returns "failed" if the message must be tried again
-- instead. The reason is one of these:
--
--     malformed  the event can never be handled, or was set aside
--     rejected   Postgres keeps rejecting its values
--     failing    its handler has failed, and it is saved only if the time limit is over
--     blocking   is like failing, while a few keys fill the window
--
-- The other arguments are those of inbox_save_letter and inbox_should_give_up.
create or replace function inbox_save_failure(consumer_name text, durable_id uuid, instance text, message_delivery bigint, message_sequence bigint,
    unix_nanoseconds bigint, message_subject bytea, headers bytea, users_key bytea, message_payload bytea, cause bytea, seen bigint[],
    reason text, limit_milliseconds bigint, since_success_milliseconds bigint) returns text language plpgsql set search_path from current as $$
declare
    d constant inbox_durables := inbox_verify(durable_id, instance);
    is_failing constant boolean := reason in ('failing', 'blocking');
    first_retry_at timestamptz;
begin
    if is_failing and not inbox_should_give_up(d, message_sequence, limit_milliseconds * interval '1ms', since_success_milliseconds * interval '1ms',
        reason = 'blocking')
    then
        return 'failed';
    end if;
    -- An event that was given up may still insert a row that a rejected one refers to. So retry the rejected one, too.
    if is_failing or reason = 'rejected' and exists (select from dead_letters where consumer = consumer_name and retry_at is not null) then
        first_retry_at := now() + interval '5 s';
    end if;
    return case when inbox_save_letter(consumer_name, durable_id, instance, message_delivery, message_sequence, unix_nanoseconds, message_subject,
        headers, users_key, message_payload, cause, seen, first_retry_at) then 'dead_letter' else 'repeat' end;
end $$;

-- Calls inbox_retry_failed, and schedules the next retry with twice the delay. With a time limit, a follower that fails gets automatic
-- retries, too.
create or replace function inbox_reschedule(letter bigint, cause bytea, is_malformed boolean, has_time_limit boolean) returns void
language sql set search_path from current as $$
    update dead_letters set retry_at = case when not is_malformed and (retry_at is not null or is_follower and has_time_limit)
        then now() + least(greatest(2 * (retry_at - failed_at), '5 s'), '5 minutes') end
    where id = letter;
    select inbox_retry_failed(letter, cause);
$$;

-- Sets the column retry of the dead letters whose time has come.
create or replace function inbox_request_due_retries(d inbox_durables) returns void language sql set search_path from current as $$
    update dead_letters set retry = true where id = any (array(select id from dead_letters
        where (consumer, stream) = (d.consumer, d.stream) and retry_at <= now() and not retry and not is_follower
            and inbox_is_wanted(consumer, stream, subject)
        limit 1000 for no key update skip locked))
$$;
