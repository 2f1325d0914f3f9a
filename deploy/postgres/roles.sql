-- The roles of an outbox: each with what it needs, and no more. After `outbox-relay
-- migrate`, and in the same database, as who may create roles with REPLICATION:
--
--     psql -f deploy/postgres/roles.sql postgres://admin@db/app
--     psql -c '\password relay' postgres://admin@db/app
--
-- It can be run twice. It is for the table events in the schema public. For other names
-- of the table or the roles, use `outbox-relay migrate --grant-relay --grant-writer`.

do $$
begin
    if not exists (select from pg_catalog.pg_roles where rolname = 'relay') then
        create role relay login replication;
    end if;
    if not exists (select from pg_catalog.pg_roles where rolname = 'outbox_writer') then
        create role outbox_writer nologin;
    end if;
    execute format('grant connect on database %I to relay', current_database());
end;
$$;
grant usage on schema public to relay, outbox_writer;

-- These work with the owner's rights. A database that was copied without privileges lets everybody execute them.
revoke execute on function outbox_emit(text, text, text, text, jsonb), outbox_emit(text, text, bytea, text, jsonb),
    outbox_relay_ask(regclass, text), outbox_relay_drop_partitions(regclass, interval),
    outbox_relay_emit_deferred(regclass, name) from public;

-- The application: GRANT outbox_writer TO its role. It inserts events and learns
-- their ids; it reads and changes none.
grant insert (aggregate_type, aggregate_id, event_type, payload, headers), select (id) on events to outbox_writer;
grant execute on function outbox_emit(text, text, text, text, jsonb), outbox_emit(text, text, bytea, text, jsonb) to outbox_writer;

-- Some ORMs name every column, with DEFAULT. The trigger overwrites these, and created_at unless the table is partitioned.
grant insert (id, version, status, published_at, failed_at, failed_reasons, failed_attempts, retried_at, retried_attempts) on events to outbox_writer;
do $$
begin
    if (select relkind = 'r' from pg_catalog.pg_class where oid = 'events'::regclass) then
        grant insert (created_at) on events to outbox_writer;
    end if;
end;
$$;

-- The relay. Insert, update and delete are on its own tables alone.
grant select, update (status, published_at, failed_at, failed_reasons, failed_attempts) on events to relay;
grant select, insert, update on outbox_relay_checkpoints to relay;
grant select on outbox_relay_secret, outbox_relay_readers, outbox_relay_deferred to relay;
grant execute on function outbox_relay_emit_deferred(regclass, name) to relay;
grant execute on function outbox_relay_publication_state(name, regclass), outbox_relay_check_partition_key(regclass) to relay;
grant select, insert, update, delete on outbox_relay_leftovers, outbox_relay_history, outbox_relay_batches, outbox_relay_backlog, outbox_relay_skipped,
    outbox_relay_changes, outbox_relay_recent, outbox_relay_lost, outbox_relay_holds to relay;

-- Only with OUTBOX_AFTER_PUBLISH=delete, or OUTBOX_RETENTION:
-- grant delete on events to relay;

-- Only with OUTBOX_RETRY_ATTEMPTS, or for `outbox-relay retry ID` as this role:
-- grant update (retried_at, retried_attempts) on events to relay;

-- Only with OUTBOX_RETRY_ATTEMPTS, or for `outbox-relay retry ID` and `replay` as this role:
-- grant execute on function outbox_relay_ask(regclass, text), outbox_retry(text[]), outbox_retry_all() to relay;

-- Only with OUTBOX_RETENTION on a partitioned table:
-- grant execute on function outbox_relay_drop_partitions(regclass, interval) to relay;
