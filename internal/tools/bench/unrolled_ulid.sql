-- gen_random_ulid() of schema 11: one long expression. It is the baseline for bulk inserts.
do $do$
begin
if current_setting('server_version_num')::int >= 180000 then
create or replace function unrolled_ulid() returns text as $ulid$
declare
    c    constant bytea  := '0123456789ABCDEFGHJKMNPQRSTVWXYZ';
    uuid constant bytea  := uuid_send(uuidv7());
    head constant bigint := substring(uuid, 1, 8)::bigint;
    tail constant bigint := substring(uuid, 9, 8)::bigint;
begin
    return encode(
           int4send((get_byte(c, (head >> 61 & 7)::int) << 24) | (get_byte(c, (head >> 56 & 31)::int) << 16)
            | (get_byte(c, (head >> 51 & 31)::int) << 8) | get_byte(c, (head >> 46 & 31)::int))
        || int4send((get_byte(c, (head >> 41 & 31)::int) << 24) | (get_byte(c, (head >> 36 & 31)::int) << 16)
            | (get_byte(c, (head >> 31 & 31)::int) << 8) | get_byte(c, (head >> 26 & 31)::int))
        || int4send((get_byte(c, (head >> 21 & 31)::int) << 24) | (get_byte(c, (head >> 16 & 31)::int) << 16)
            | (get_byte(c, (head >> 11 & 31)::int) << 8) | get_byte(c, (head >> 6 & 31)::int))
        || int4send((get_byte(c, (head >> 1 & 31)::int) << 24) | (get_byte(c, ((head & 1) << 4 | (tail >> 60 & 15))::int) << 16)
            | (get_byte(c, (tail >> 55 & 31)::int) << 8) | get_byte(c, (tail >> 50 & 31)::int))
        || int4send((get_byte(c, (tail >> 45 & 31)::int) << 24) | (get_byte(c, (tail >> 40 & 31)::int) << 16)
            | (get_byte(c, (tail >> 35 & 31)::int) << 8) | get_byte(c, (tail >> 30 & 31)::int))
        || int4send((get_byte(c, (tail >> 25 & 31)::int) << 24) | (get_byte(c, (tail >> 20 & 31)::int) << 16)
            | (get_byte(c, (tail >> 15 & 31)::int) << 8) | get_byte(c, (tail >> 10 & 31)::int))
        || int2send(((get_byte(c, (tail >> 5 & 31)::int) << 8) | get_byte(c, (tail & 31)::int))::int2), 'escape');
end;
$ulid$ language plpgsql volatile;
else
create or replace function unrolled_ulid() returns text as $ulid$
declare
    c    constant bytea       := '0123456789ABCDEFGHJKMNPQRSTVWXYZ';
    at   constant timestamptz := clock_timestamp();
    us   constant bigint      := date_part('epoch', at) * 1000000; -- exact until 2106
    uuid constant uuid        := gen_random_uuid();
    head constant bigint      := (us / 1000 << 10) | us % 1000;
    tail constant bigint      := uuid_hash_extended(uuid, 0);
    rest constant bigint      := uuid_hash_extended(uuid, 1);
    ulid constant text        := encode(
           int4send((get_byte(c, (head >> 55 & 31)::int) << 24) | (get_byte(c, (head >> 50 & 31)::int) << 16)
            | (get_byte(c, (head >> 45 & 31)::int) << 8) | get_byte(c, (head >> 40 & 31)::int))
        || int4send((get_byte(c, (head >> 35 & 31)::int) << 24) | (get_byte(c, (head >> 30 & 31)::int) << 16)
            | (get_byte(c, (head >> 25 & 31)::int) << 8) | get_byte(c, (head >> 20 & 31)::int))
        || int4send((get_byte(c, (head >> 15 & 31)::int) << 24) | (get_byte(c, (head >> 10 & 31)::int) << 16)
            | (get_byte(c, (head >> 5 & 31)::int) << 8) | get_byte(c, (head & 31)::int))
        || int4send((get_byte(c, (tail >> 55 & 31)::int) << 24) | (get_byte(c, (tail >> 50 & 31)::int) << 16)
            | (get_byte(c, (tail >> 45 & 31)::int) << 8) | get_byte(c, (tail >> 40 & 31)::int))
        || int4send((get_byte(c, (tail >> 35 & 31)::int) << 24) | (get_byte(c, (tail >> 30 & 31)::int) << 16)
            | (get_byte(c, (tail >> 25 & 31)::int) << 8) | get_byte(c, (tail >> 20 & 31)::int))
        || int4send((get_byte(c, (tail >> 15 & 31)::int) << 24) | (get_byte(c, (tail >> 10 & 31)::int) << 16)
            | (get_byte(c, (tail >> 5 & 31)::int) << 8) | get_byte(c, (tail & 31)::int))
        || int2send(((get_byte(c, (rest >> 5 & 31)::int) << 8) | get_byte(c, (rest & 31)::int))::int2), 'escape');
begin
    loop
        exit when clock_timestamp() <> at;
    end loop;
    return ulid;
end;
$ulid$ language plpgsql volatile;
end if;
end;
$do$;
