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
-- Roles that may insert events may emit them. An outbox whose ids the application makes has no such
-- function.
create or replace function {emit}(aggregate_type text, event_type text, payload bytea,
                                  aggregate_id text default null, headers jsonb default null) returns text as $$
declare
    made   constant text := 'event_' || {ulid}();
    prefix constant text := concat('outbox_event:', {'table'}::regclass::oid);
    secret constant bytea := (select s.secret from {secret} as s);
    body   bytea;
begin
    if coalesce(trim(aggregate_type), '') = '' or coalesce(trim(event_type), '') = '' or payload is null then
        raise exception 'an event needs aggregate_type, event_type and payload' using errcode = 'check_violation';
    elsif octet_length(payload) > 64 << 20 then
        raise exception 'the payload has % bytes: at most 64 MiB are taken', octet_length(payload) using errcode = 'program_limit_exceeded';
    end if;
    select convert_to(string_agg(coalesce(octet_length(part)::text, '-'), ' ' order by place) || e'\n', 'UTF8')
           || string_agg(coalesce(part, ''::bytea), ''::bytea order by place) || payload
    into body
    from unnest(array[made, aggregate_type, event_type, aggregate_id, headers::text,
                      to_char(now() at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS.US+00')]) with ordinality as given (value, place),
         lateral (select convert_to(given.value, 'UTF8') as part) as converted;
    perform pg_logical_emit_message(true, prefix, convert_to(encode(sha256(
        secret || sha256(secret || convert_to(prefix || ' ' || pg_current_xact_id()::xid::text || ' ', 'UTF8') || body)), 'hex') || ' ', 'UTF8') || body);
    return made;
end;
$$ language plpgsql volatile security definer
    set search_path = pg_catalog, pg_temp;
