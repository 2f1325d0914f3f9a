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

-- Returns the place of a durable consumer. Every message up to sequence is handled. With concurrency, later ones can be handled, too: all
-- up to newest, except the unhandled ones.
create or replace function inbox_place(durable_id uuid,
    out sequence bigint, out newest bigint, out unhandled bigint[], out delivery bigint, out stored_at timestamptz, out placed_at timestamptz)
language sql stable set search_path from current as $$
    with d as (select * from inbox_durables where id = durable_id),
    recent as (select * from inbox_places where durable = durable_id),
    waiting as (
        select unnest(d.unhandled) as sequence from d
        union
        -- A late commit can list a message as seen that d already records as handled.
        select one from d, recent, unnest(recent.seen) as one where one > d.sequence
        except
        -- Without concurrency, no message is waiting, and reading the handled ones would only take time.
        select unnest(handled) from recent
        where exists (select from d where d.unhandled <> '{}') or exists (select from recent where seen <> '{}'))
    select coalesce((select min(sequence) - 1 from waiting), max(sequence)), max(sequence), array(select sequence from waiting),
        max(delivery), max(stored_at), max(placed_at)
    from (select sequence, delivery, stored_at, placed_at from d union all select sequence, delivery, stored_at, placed_at from recent) as places
$$;

-- Makes the ack floor the place, forgets all other places, and admits this instance. info is NATS's state of the durable consumer.
create or replace function inbox_reset_place(durable_id uuid, info jsonb) returns void language sql set search_path from current as $$
    delete from inbox_places where durable = durable_id;
    delete from inbox_failures where durable = durable_id;
    update inbox_durables set
        -- Before the first delivery, the floor can be 0 even if the durable consumer starts later.
        sequence = (case when (info #> '{delivered, consumer_seq}')::bigint = 0 then info -> 'delivered' else info -> 'ack_floor' end -> 'stream_seq')::bigint,
        unhandled = '{}',
        delivery = (info #> '{ack_floor, consumer_seq}')::bigint,
        placed_at = clock_timestamp(),
        admitted = inbox_pair_instances(info), admitted_after = 0, contested_since = null, contested_at = null
    where id = durable_id;
$$;

-- Moves the recorded places into the durable consumer's row, and advances the place to the ack floor. Call it only if the database is
-- known to have the effect of every ack.
create or replace function inbox_advance_place(d inbox_durables, info jsonb) returns void language plpgsql set search_path from current as $$
declare
    floor constant bigint := info #> '{ack_floor, stream_seq}';
    place record;
begin
    -- NATS counts deliveries from an earlier number after a restore. An info that is merely stale does no harm here.
    if (info #> '{delivered, consumer_seq}')::bigint < d.delivery then
        perform inbox_reset_place(d.id, info);
        return;
    end if;
    delete from inbox_failures where durable = d.id and sequence <= floor;
    -- inbox_place has this statement's snapshot, and so reads the very rows that are deleted.
    with moved as (delete from inbox_places where durable = d.id)
    select greatest(newest, floor) as sequence,
        array(select one from unnest(unhandled) as one where one > floor order by one) as unhandled,
        greatest(delivery, (info #> '{ack_floor, consumer_seq}')::bigint) as delivery,
        stored_at
    into place from inbox_place(d.id);
    if (place.sequence, place.unhandled, place.delivery) <> (d.sequence, d.unhandled, d.delivery) then
        update inbox_durables
        set sequence = place.sequence, unhandled = place.unhandled, delivery = place.delivery, stored_at = place.stored_at, placed_at = clock_timestamp()
        where id = d.id;
    end if;
end $$;

-- Reports whether NATS has acks that this database has no record of.
--
-- The ack floor's sequence also advances over messages that the filter has skipped, and its delivery number over redeliveries. So both must
-- be beyond the place, unless the next message is known to be unhandled. With concurrency, acks can also be above the floor: then fewer
-- messages await an ack than are unhandled.
--
-- The metadata names the last instance of the database that had every commit, and that one needs no comparison.
create or replace function inbox_lacks_effects(d inbox_durables, info jsonb) returns boolean
language plpgsql stable set search_path from current as $$
declare
    place record;
    is_floor_ahead boolean;
    has_acks_above_floor boolean;
begin
    if coalesce(info #>> '{config, metadata, inbox.instance}', inbox_instance()) = inbox_instance() then
        return false;
    end if;
    place := inbox_place(d.id);
    is_floor_ahead := (info #> '{ack_floor, stream_seq}')::bigint > place.sequence
        and (place.unhandled <> '{}' or (info #> '{ack_floor, consumer_seq}')::bigint > place.delivery);
    -- info was read before the place. So count only the messages that info shows as delivered.
    has_acks_above_floor := (info -> 'num_ack_pending')::int
        < (select count(*) from unnest(place.unhandled) as one where one <= (info #> '{delivered, stream_seq}')::bigint);
    return (is_floor_ahead or has_acks_above_floor)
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
