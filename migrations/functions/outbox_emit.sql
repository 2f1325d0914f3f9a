-- outbox_emit(aggregate_type, event_type, payload) has the relay publish an event if this
-- transaction commits, in the order of commits among the rows of the table, and returns its id.
-- Nothing is written to the table: there is no row to update or to vacuum, and none to retry, to
-- replay or to restore the event from if the slot is lost.
--
-- A logical message carries no role, and anybody who may connect can write one. So it has the
-- signature of outbox_relay_secret, as those of outbox_relay_ask do. The signed text is a
-- line with the lengths of what follows (id, aggregate_type, event_type, aggregate_id, headers,
-- created_at; -: null), then these in UTF-8, then the payload.
--
-- Without a secret, or a slot that a relay reads, the message would never arrive. The event is then
-- deferred: it waits in a table, and a notice tells a relay that has started before the commit.
--
-- Roles that may insert events may emit them. An outbox whose ids the application makes has no such
-- function.
create or replace function {emit}(aggregate_type text, event_type text, payload bytea,
                                  aggregate_id text default null, headers jsonb default null) returns text as $$
declare
    made   constant text := 'event_' || {ulid}();
    prefix constant text := 'outbox_event:' || {'table'}::regclass::oid::text; -- unlike concat, computed once per plan
    at     constant text := to_char(now() at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS.US+00');
    object constant text := headers::text;
    reader record;
    secret bytea;
    body   bytea;
    lsn    pg_lsn; -- an assignment is cheaper than PERFORM
begin
    if coalesce(trim(aggregate_type), '') = '' or coalesce(trim(event_type), '') = '' or payload is null then
        raise exception 'an event needs aggregate_type, event_type and payload' using errcode = 'check_violation';
    elsif octet_length(payload) > 64 << 20 then
        raise exception 'the payload has % bytes: at most 64 MiB are taken', octet_length(payload) using errcode = 'program_limit_exceeded';
    end if;
    body := convert_to(concat(octet_length(made), ' ', octet_length(convert_to(aggregate_type, 'UTF8')), ' ',
        octet_length(convert_to(event_type, 'UTF8')), ' ', coalesce(octet_length(convert_to(aggregate_id, 'UTF8'))::text, '-'), ' ',
        coalesce(octet_length(convert_to(object, 'UTF8'))::text, '-'), ' ', octet_length(at), e'\n',
        made, aggregate_type, event_type, aggregate_id, object, at), 'UTF8') || payload;
    if octet_length(body) > 65 << 20 then
        raise exception 'the event has % bytes: at most 65 MiB are taken', octet_length(body) using errcode = 'program_limit_exceeded';
    end if;
    -- Three scans start faster than one join.
    select slots, datid into reader from {readers} where outbox = {'table'}::regclass and datname = current_database();
    perform from {live_slots} and slot_name = any (reader.slots) and datoid = reader.datid;
    if found then
        secret := s.secret from {secret} as s; -- unlike SELECT INTO, this form refuses several secrets
    end if;
    if secret is not null then
        lsn := {emit_signed};
        -- Decoding orders a message by its end in WAL, and a row by its start (logicalmsg_decode in decode.c). So a row of
        -- another subtransaction ties with the message before it, and can overtake it. This empty message takes the tie.
        lsn := pg_logical_emit_message(true, 'outbox_relay', '');
    else
        insert into {deferred} (id, outbox, outbox_name, body) values (made, {'table'}::regclass, {table_name}, body);
        lsn := pg_logical_emit_message(true, concat('outbox_notice:', {'table'}::regclass::oid), '');
    end if;
    return made;
end;
$$ language plpgsql volatile security definer
    set search_path = pg_catalog, pg_temp;
