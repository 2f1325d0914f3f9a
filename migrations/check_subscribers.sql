-- A subscription stops at a column that its table lacks. So refuse to add one to a table that a subscription may receive.
declare
    affected    record;
    reader      record;
    checkpoints regclass;
    -- candidates are the slots that may be a subscription's. It is null if the role can't list them.
    candidates  text[];
    -- walsenders has the application_name and the command of each slot's reader, as far as the role can see them.
    walsenders  jsonb;
    suspects    text[];
begin
    -- A column list leaves a new column out. The view pg_publication_tables isn't used, since it can lock each table.
    for affected in
        with extended as (
            select part.oid as relid, part.relnamespace, format('%s.%I', c.oid::regclass, added) as column_name
            from (values {added_columns}) as wanted (schema_name, table_name, column_names)
            join pg_namespace as n on nspname = schema_name
            join pg_class as c on c.relnamespace = n.oid and c.relname = table_name and c.relkind in ('r', 'p')
            cross join unnest(column_names) as added
            cross join lateral {table_tree} as parts
            join pg_class as part on part.oid = parts.relid
            where not exists (select from pg_attribute where attrelid = c.oid and attname = added))
        select pubname, string_agg(distinct column_name, ', ' order by column_name) as column_names
        from pg_publication as p, extended
        where puballtables
            or exists (select from pg_publication_namespace where pnpubid = p.oid and pnnspid = relnamespace)
            or exists (select from pg_publication_rel where prpubid = p.oid and prrelid = relid and prattrs is null)
        group by pubname order by pubname
    loop
        begin
            candidates := array(select slot_name {slots}
                and wal_status is distinct from 'lost' and slot_name <> {slot} and not starts_with(slot_name, {dev_slot_prefix}));
        exception when insufficient_privilege then
            suspects := array['a slot that this role may not list'];
        end;
        begin
            walsenders := (select jsonb_object_agg(slot_name, jsonb_build_array(application_name, query))
                from pg_replication_slots join pg_stat_activity on pid = active_pid);
        exception when insufficient_privilege then
            null;
        end;
        -- A slot with a checkpoint is a relay's. Anybody can have created such a table, and a cast could run that role's code.
        for checkpoints in
            select c.oid from pg_class as c join pg_attribute on attrelid = c.oid and attname = 'slot' and atttypid = 'text'::regtype
            where relname = 'outbox_relay_checkpoints' and relkind = 'r' and not relrowsecurity and cardinality(candidates) > 0
        loop
            begin
                execute format('select array(select unnest($1) except select slot from only %s)', checkpoints) into candidates using candidates;
            exception when insufficient_privilege or lock_not_available then
                null;
            end;
        end loop;

        for reader in
            select slot, walsenders -> slot ->> 0 as application, walsenders -> slot ->> 1 as command from unnest(candidates) as slot order by slot
        loop
            -- A subscription quotes its slot and publications, but not its options, and asks for no messages. A command that was cut
            -- ends otherwise. Source: libpqrcv_startstreaming in libpqwalreceiver.c.
            if starts_with(reader.application, {walsender_name}) or reader.command ~ '^START_REPLICATION .*[( ]("proto_version"|messages) ' then
                continue;
            elsif reader.command ~ '^START_REPLICATION SLOT ".*[(]proto_version .*publication_names ''".*"''(, binary ''true'')?[)]$' then
                if strpos(split_part(reader.command, 'publication_names ', 2), '"' || replace(replace(affected.pubname, '"', '""'), '''', '''''') || '"') > 0 then
                    suspects := suspects || format('the subscription of slot %s', reader.slot);
                end if;
            elsif reader.application is distinct from 'Debezium Streaming' then
                suspects := suspects || format('slot %s, which may be a subscription''s', reader.slot);
            end if;
        end loop;
        if suspects is not null then
            raise exception 'nothing was migrated: publication % would send new columns (%), and a subscriber that lacks them stops. It may be read by %: %',
                quote_ident(affected.pubname), affected.column_names, array_to_string(suspects, ' and '), {remedy};
        end if;
    end loop;
end;
