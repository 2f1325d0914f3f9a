-- outbox_relay_ask asks the relay of an outbox for rows, by a transactional logical message
-- that has the signature of the secret, the message's prefix, this transaction and the
-- request. The request is {"retry": [{"id": ..., "attempt": ...}, ...]} or {"replay": run,
-- "ids": [id, ...]}. It returns the LSN of the message.
--
-- A logical message carries no role, and anybody who may connect can write one. The signature
-- proves that its writer may execute this function.
create or replace function {schema}.outbox_relay_ask(outbox regclass, request text) returns pg_lsn as $$
declare
    prefix constant text := concat('outbox_relay:', outbox::oid);
    secret constant bytea := (select s.secret from {secret} as s limit 1);
begin
    if secret is null then
        raise exception 'outbox_relay_secret has no row, so the request can''t be signed: run outbox-relay migrate'
            using errcode = 'object_not_in_prerequisite_state';
    end if;
    return pg_logical_emit_message(true, prefix, encode(sha256(secret || sha256(secret || convert_to(
        prefix || ' ' || pg_current_xact_id()::xid::text || ' ' || request, getdatabaseencoding()))), 'hex') || ' ' || request);
end;
$$ language plpgsql volatile strict security definer
    set search_path = pg_catalog, pg_temp;
