-- Places
--
-- Each ack follows a commit that records how far the durable consumer has come. If NATS has acks beyond that place, the database has
-- lost their effects.

-- Returns a durable consumer's row, if what inbox_plan has said of it still holds. A pool can reconnect to another instance unseen.
create or replace function inbox_verify(durable_id uuid, instance text) returns inbox_durables language plpgsql as $$
declare
    flush constant text := inbox_require_flush();
    d inbox_durables;
begin
    select * into d from inbox_durables where id = durable_id and state = 'linked' and stop_reason is null and decision is null;
    if not found or instance is distinct from inbox_instance() then
        raise 'the database or the durable consumer has changed since the last check' using errcode = '55I01';
    end if;
    return d;
end $$;

-- Returns the newest place of a durable consumer.
create or replace function inbox_place(durable_id uuid, out sequence bigint, out delivery bigint, out stored_at timestamptz, out placed_at timestamptz)
language sql stable set search_path from current as $$
    select max(sequence), max(delivery), max(stored_at), max(placed_at) from (
        select sequence, delivery, stored_at, placed_at from inbox_durables where id = durable_id
        union all
        select sequence, delivery, stored_at, placed_at from inbox_places where durable = durable_id) as places
$$;

-- Makes the ack floor the place, forgets all other places, and admits this instance. info is NATS's state of the durable consumer.
create or replace function inbox_reset_place(durable_id uuid, info jsonb) returns void language sql set search_path from current as $$
    delete from inbox_places where durable = durable_id;
    update inbox_durables set
        -- Before the first delivery, the floor can be 0 even if the durable consumer starts later.
        sequence = (case when (info #> '{delivered, consumer_seq}')::bigint = 0 then info -> 'delivered' else info -> 'ack_floor' end -> 'stream_seq')::bigint,
        delivery = (info #> '{ack_floor, consumer_seq}')::bigint,
        placed_at = clock_timestamp(),
        admitted = inbox_pair_instances(info), contested_since = null, contested_at = null
    where id = durable_id;
$$;

-- Moves the recorded places into the durable consumer's row, and advances the place to the ack floor. Call it only if the database is
-- known to have the effect of every ack.
create or replace function inbox_advance_place(d inbox_durables, info jsonb) returns void language plpgsql set search_path from current as $$
declare
    place record;
begin
    -- NATS counts deliveries from an earlier number after a restore. An info that is merely stale does no harm here.
    if (info #> '{delivered, consumer_seq}')::bigint < d.delivery then
        perform inbox_reset_place(d.id, info);
        return;
    end if;
    with moved as (delete from inbox_places where durable = d.id returning *)
    select greatest(max(sequence), d.sequence, (info #> '{ack_floor, stream_seq}')::bigint) as sequence,
        greatest(max(delivery), d.delivery, (info #> '{ack_floor, consumer_seq}')::bigint) as delivery,
        greatest(max(stored_at), d.stored_at) as stored_at
    into place from moved;
    if (place.sequence, place.delivery) <> (d.sequence, d.delivery) then
        update inbox_durables set sequence = place.sequence, delivery = place.delivery, stored_at = place.stored_at, placed_at = clock_timestamp()
        where id = d.id;
    end if;
end $$;

-- Reports whether NATS has acks that this database has no record of.
--
-- The ack floor's sequence also advances over messages that the filter has skipped, and its delivery number over redeliveries. So both must
-- be beyond the place. The metadata names the last instance of the database that had every commit, and that one needs no comparison.
create or replace function inbox_lacks_effects(d inbox_durables, info jsonb) returns boolean
language plpgsql stable set search_path from current as $$
declare
    place record;
begin
    if coalesce(info #>> '{config, metadata, inbox.instance}', inbox_instance()) = inbox_instance() then
        return false;
    end if;
    place := inbox_place(d.id);
    return (info #> '{ack_floor, stream_seq}')::bigint > place.sequence and (info #> '{ack_floor, consumer_seq}')::bigint > place.delivery
        -- An older library records no place. Its ack can come a while after its claim.
        and not exists (select from inbox where handled_at > place.placed_at - interval '1 minute' and consumer = d.consumer and stored_at is null);
end $$;

-- Rules out inbox_should_skip for most messages, without a query.
create or replace function inbox_may_skip(d inbox_durables, message_sequence bigint, stored timestamptz) returns boolean language sql immutable as $$
    select (stored <= d.pruned_until) is true or message_sequence <= d.reread_until
$$;

-- Reports whether to skip a message, although the inbox may lack its key. That applies if the key was pruned. It also applies if the
-- stream is read again, and the message is from before its subject was added.
create or replace function inbox_should_skip(d inbox_durables, message_sequence bigint, stored timestamptz, subject bytea) returns boolean
language plpgsql stable set search_path from current as $$
begin
    return (select bool_or(message_sequence <= s.pruned_sequence) and stored <= d.pruned_until
            or message_sequence < min(s.first_sequence) and message_sequence <= d.reread_until
        from inbox_subjects as s where s.durable = d.id and inbox_matches(s.subject, encode(inbox_should_skip.subject, 'escape'))) is true;
end $$;
