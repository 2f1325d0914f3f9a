-- The outbox: the table events, the trigger that fills in what an application
-- must not choose, and gen_random_ulid(), which makes the ids.
-- migrate takes the table and the bodies of both functions from here. It recognizes
-- these functions in a database by their bodies, byte for byte.

-- +goose Up

-- gen_random_ulid() returns a ULID: 26 characters of Crockford's base 32, the
-- first 10 of them the milliseconds since 1970. In one session each is greater
-- than those before it. It needs nothing but pg_catalog, whatever search_path
-- the session has.
--
-- PL/pgSQL prepares each expression again in every transaction, and most
-- transactions have one event: a small loop costs them less than one long expression.
-- The loop looks up two characters at a time, for the sake of bulk inserts. The list
-- of pairs is a constant, which Postgres computes once per plan.

-- +goose StatementBegin
do $do$
begin
if current_setting('server_version_num')::int >= 180000 then

-- The 128 bits of a UUID of version 7 are a ULID too: the milliseconds, 12 bits
-- of their fraction, 62 random bits. Postgres never gives a session the same
-- time twice, nor an earlier one, even when the clock is set back.
create or replace function gen_random_ulid() returns text as $ulid$
declare
    bits constant varbit := b'00' || ('x' || encode(uuid_send(uuidv7()), 'hex'))::varbit;
    ulid bytea := '';
begin
    for place in 1..121 by 10 loop
        ulid := ulid || substring(decode(regexp_replace('0123456789ABCDEFGHJKMNPQRSTVWXYZ', '.',
            regexp_replace('0123456789ABCDEFGHJKMNPQRSTVWXYZ', '.', e'\\\\&\\&', 'g'), 'g'), 'escape'), -- the pairs 00 to ZZ
            substring(bits, place, 10)::int * 2 + 1, 2);
    end loop;
    return encode(ulid, 'escape');
end;
$ulid$ language plpgsql volatile;

else

-- The milliseconds, the microseconds in the first 10 of the 80 random bits, and
-- 70 bits from a random UUID. It waits for the next microsecond before it
-- returns (the work above mostly takes longer), so the next call reads a later
-- time, unless the server's clock is set back.
create or replace function gen_random_ulid() returns text as $ulid$
declare
    at   constant timestamptz := clock_timestamp();
    us   constant bigint      := date_part('epoch', at) * 1000000; -- exact until 2106
    uuid constant uuid        := gen_random_uuid();
    bits constant varbit      := (us / 1000 << 10 | us % 1000)::bit(60) || uuid_hash_extended(uuid, 0)::bit(64) || uuid_hash_extended(uuid, 1)::bit(6);
    ulid bytea := '';
begin
    for place in 1..121 by 10 loop
        ulid := ulid || substring(decode(regexp_replace('0123456789ABCDEFGHJKMNPQRSTVWXYZ', '.',
            regexp_replace('0123456789ABCDEFGHJKMNPQRSTVWXYZ', '.', e'\\\\&\\&', 'g'), 'g'), 'escape'), -- the pairs 00 to ZZ
            substring(bits, place, 10)::int * 2 + 1, 2);
    end loop;
    loop
        exit when clock_timestamp() <> at;
    end loop;
    return encode(ulid, 'escape');
end;
$ulid$ language plpgsql volatile;

end if;
end;
$do$;
-- +goose StatementEnd

-- +goose StatementBegin
create or replace function on_events_create() returns trigger as $$
begin
    new.id = 'event_' || gen_random_ulid(); -- gen_random_uuid() or gen_random_ulid()
    new.version = 0;
    new.status = 'pending';
    new.published_at = null;
    new.failed_at = null;
    new.failed_reasons = null;
    new.failed_attempts = 0;
    new.retried_at = null;
    new.retried_attempts = 0;
    new.created_at = now();
    return new;
end;
$$ language plpgsql;

create table if not exists events
(
    id               text          not null,
    version          int default 0 not null,
    aggregate_type   text          not null,
    event_type       text          not null,
    payload          jsonb         not null,
    status           text          not null,
    published_at     timestamptz   null,
    failed_at        timestamptz   null,
    failed_reasons   text[]        null,
    failed_attempts  int default 0 not null,
    retried_at       timestamptz   null,
    retried_attempts int default 0 not null,
    created_at       timestamptz   not null,
    constraint events_id_primary_key primary key (id),
    constraint events_id_version_unique unique (id, version),
    constraint events_id_check check ( trim(id) <> '' ),
    constraint events_version_check check ( version >= 0 ),
    constraint events_aggregate_type_check check ( trim(aggregate_type) <> '' ),
    constraint events_event_type_check check ( trim(event_type) <> '' ),
    constraint events_status_check check ( status in ('pending', 'published', 'failed') )
);

create or replace trigger on_events_create before insert on events
    for each row execute function on_events_create();
-- +goose StatementEnd
