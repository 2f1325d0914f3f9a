-- Pruning

-- Deletes up to max_rows of the oldest keys, and returns their number. Call it until it returns 0, each time in a new transaction.
-- The keys of an id that has a dead letter stay. The messages of deleted keys remain repeats for the libraries: see inbox_should_skip.
create or replace function inbox_prune(older_than interval, max_rows int default 10000) returns int
language plpgsql strict set search_path from current as $$
declare
    cutoff constant timestamptz := now() - older_than;
    -- Each call continues after the one before, so a round steps over the keys that stay only once.
    resume_at constant timestamptz := coalesce((select handled_at from inbox_pruning), '-infinity');
    deleted int := 0;
    reached timestamptz;
    pruned record;
begin
    if older_than < interval '0' then
        raise 'the age is negative: pass one such as ''90 days''' using errcode = 'invalid_parameter_value';
    end if;
    for pruned in
        with gone as (
            delete from inbox where ctid = any (array(
                select ctid from inbox as i
                where handled_at >= resume_at and handled_at < cutoff and coalesce(stored_at, handled_at) < cutoff
                    -- The offset keeps this a lookup for each key. A join would read all dead letters.
                    and not exists (select from dead_letters as d where (d.consumer, d.event_id) = (i.consumer, i.event_id) offset 0)
                order by handled_at limit max_rows for update skip locked))
                and handled_at < cutoff -- in a partitioned table, newer rows can have the same ctid
            returning consumer, handled_at, stored_at)
        -- If a key has no stored_at, its message was stored before it was handled. The minute allows for NATS's clock.
        select consumer, count(*) as keys, max(handled_at) as handled_at, max(coalesce(stored_at, handled_at + interval '1 minute')) as stored_at
        from gone group by consumer
    loop
        deleted := deleted + pruned.keys;
        reached := greatest(reached, pruned.handled_at);
        update inbox_durables set pruned_until = greatest(pruned_until, pruned.stored_at) where consumer = pruned.consumer;
        update inbox_subjects as s set pruned_sequence = greatest(s.pruned_sequence, least(place.sequence, s.skipped_from - 1))
        from inbox_durables as d, inbox_place(d.id) as place where s.durable = d.id and d.consumer = pruned.consumer;
    end loop;

    insert into inbox_pruning (handled_at) values (coalesce(reached, '-infinity')) on conflict (is_only) do update set handled_at = excluded.handled_at;
    if deleted = 0 and resume_at > '-infinity' then
        return inbox_prune(older_than, max_rows); -- some keys that stayed may have become free
    end if;
    return deleted;
end $$;
