-- outbox_relay_refuse_correction is the function of the deferred trigger check_outbox_delete. The relay also publishes a row that
-- was deleted. So this function refuses a commit that has deleted its own pending row, and keeps a later one with the same
-- aggregate and type. A transaction that deletes all its rows, as applications do for Debezium, commits.
--
-- The trigger fires for each deleted row, and a search for each would take quadratic time. So a transaction searches each range
-- of ids at most twice, and the kept rows are noted in local settings, which a rollback to a savepoint undoes with the rows.
--
-- SET CONSTRAINTS fires the trigger, too: Django's tests do that before they roll back. So the call for a DELETE raises no error.
-- It defers the trigger again, and updates the kept row without changing it. That fires the trigger at the commit.
--
-- It runs as the table's owner, since the application may lack SELECT. Yet every role keeps EXECUTE, which a new owner of the
-- table needs to create partitions. Only a trigger can call it, and it does nothing for a table of another owner.
create or replace function {refuse_correction}() returns trigger as $$
declare
    outbox      constant regclass := coalesce(pg_partition_root(tg_relid), tg_relid::regclass);
    -- The search relies on ids that end with a ULID, whose first 10 characters are its millisecond.
    id_prefix   text;
    deleted     text collate "C";
    -- searched names the setting that has the transaction's first millisecond, the lowest ULID and the millisecond up to which
    -- the table was searched, and the statement of the last search.
    searched    constant text := 'outbox_relay.searched_' || outbox::oid;
    last_search text[] collate "C" := string_to_array(current_setting(searched, true), ',');
    first_ms    text collate "C" := last_search[1];
    lowest      text collate "C" := last_search[2];
    search_from text collate "C" := last_search[3];
    statement   constant text := extract(epoch from statement_timestamp());
    -- moments has the transaction's first millisecond, the present one, and the next.
    moments     text[];
    -- event_key is a hash of the aggregate and the type.
    event_key   text;
    -- notes names the setting that has "event_key=id;" for each key's last kept row, and "suspect=id;" for each updated row.
    -- There are 256 of these settings, so that each stays short.
    notes       text;
    kept_events text[];
    kept_ids    text[];
    kept_id     text;
    affected    bigint;
begin
    -- Another owner of the table could make this function run code with its privileges. A renamed column must not fail commits.
    if (select count(*) from pg_class join pg_attribute on attrelid = pg_class.oid
        where pg_class.oid = outbox and pg_get_userbyid(relowner) = current_user
            and attname in ('id', 'aggregate_type', 'aggregate_id', 'event_type')) < 4 then
        return null;
    end if;
    event_key := to_hex(hashtextextended(row(old.aggregate_type, old.aggregate_id, old.event_type)::text, outbox::bigint));
    notes := 'outbox_relay.kept_' || right(event_key, 2);

    if tg_op = 'UPDATE' then
        if (strpos(current_setting(notes, true), 'suspect=' || old.id || ';') > 0) is not true then
            return null;
        end if;
        kept_id := old.id;
    else
        id_prefix := left(old.id::text, -26);
        deleted := right(old.id::text, 26);
        if (statement = last_search[4] and greatest(deleted, first_ms) >= lowest and deleted < search_from) is not true then
            moments := array(
                select (select string_agg(substr('0123456789ABCDEFGHJKMNPQRSTVWXYZ', ((ms >> shift) & 31)::int + 1, 1), '' order by shift desc)
                        from generate_series(0, 45, 5) as shift)
                from unnest(array[now(), clock_timestamp(), clock_timestamp() + interval '1 ms']) with ordinality as listed (moment, place),
                    cast(floor(extract(epoch from moment) * 1000) as bigint) as ms
                order by place);
            first_ms := moments[1];
            -- The first search begins at the deleted row: reading other transactions' rows can cause serialization failures.
            if lowest is null or greatest(deleted, first_ms) < lowest then
                lowest := case when lowest is null then greatest(deleted, first_ms) else first_ms end;
                search_from := lowest;
            end if;
            -- Postgres plans this dynamic statement at each call, so keep it simple. The next statement does the grouping.
            execute format($search$
                select array_agg(row(aggregate_type, aggregate_id, event_type)::text), array_agg(id::text)
                from %s as old where id::text >= $1 and id::text < $2 and {is_own_row}$search$, outbox)
                into kept_events, kept_ids
                using id_prefix || search_from, id_prefix || moments[3];
            if kept_ids is not null then
                perform set_config(setting, concat(string_agg(hash || '=' || id || ';', ''), current_setting(setting, true)), true)
                from (select to_hex(hashtextextended(event, outbox::bigint)), max(id collate "C")
                      from unnest(kept_events, kept_ids) as kept (event, id) group by 1) as last_kept (hash, id),
                    concat('outbox_relay.kept_', right(hash, 2)) as setting
                group by setting;
            end if;
            perform set_config(searched, concat_ws(',', first_ms, lowest, moments[2], statement), true);
        end if;

        kept_id := split_part(split_part(current_setting(notes, true), event_key || '=', 2), ';', 1);
        -- A row from before the transaction isn't its own, even if it has updated that row.
        if (deleted >= first_ms and kept_id > old.id::text collate "C") is not true
            or strpos(current_setting(notes), 'suspect=' || kept_id || ';') > 0 then
            return null;
        end if;
        perform set_config(notes, current_setting(notes) || 'suspect=' || kept_id || ';', true);
        execute format('set constraints %s.check_outbox_delete deferred', (select relnamespace::regnamespace from pg_class where oid = outbox));
        execute format('update %s set id = id where id::text = $1', outbox) using kept_id;
        get diagnostics affected = row_count;
        -- If row security or a trigger has prevented the update, this is the last chance to refuse.
        if affected > 0 then
            return null;
        end if;
    end if;

    execute format('select from %s where id::text = $1', outbox) using kept_id;
    get diagnostics affected = row_count;
    if affected > 0 then
        raise exception 'event % can''t replace one that this transaction has deleted: a deleted row is published, too', kept_id
            using errcode = 'object_not_in_prerequisite_state', schema = tg_table_schema, table = tg_table_name, constraint = tg_name,
                  detail = 'Both events have the same aggregate_type, aggregate_id and event_type.',
                  hint = 'Insert the event once its values are final, or withdraw the first one by rolling back to a savepoint. '
                      || 'To publish both, keep both rows. '
                      || 'If the relay has OUTBOX_FOLLOW=rows or OUTBOX_AFTER_PUBLISH=keep, run outbox-relay migrate with that setting.';
    end if;
    return null;
end;
$$ language plpgsql volatile security definer
    set search_path = pg_catalog, pg_temp
    set enable_seqscan = off
    set jit = off;
