-- outbox_relay_ask asks the relay of an outbox for rows, by a transactional logical message
-- that has the signature of the secret, the message's prefix, this transaction and the
-- request. The request is {"retry": [{"id": ..., "attempt": ...}, ...]} or {"replay": run,
-- "ids": [id, ...]}. It returns the LSN of the message.
--
-- A logical message carries no role, and anybody who may connect can write one. The signature
-- proves that its writer may execute this function.
create or replace function {schema}.outbox_relay_ask(outbox regclass, request text) returns pg_lsn as $$
    select pg_catalog.pg_logical_emit_message(true, prefix, pg_catalog.encode(pg_catalog.sha256(
               secret || pg_catalog.sha256(secret || pg_catalog.convert_to(
                   prefix || ' ' || pg_catalog.pg_current_xact_id()::xid::text || ' ' || request, pg_catalog.getdatabaseencoding()))),
               'hex') || ' ' || request)
    from {secret}, pg_catalog.concat('outbox_relay:', outbox::oid) as prefix
$$ language sql volatile strict security definer
    set search_path = pg_catalog, pg_temp;
