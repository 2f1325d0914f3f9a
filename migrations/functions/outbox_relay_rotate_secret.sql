-- outbox_relay_rotate_secret replaces the secret, or creates one. The last 16 secrets stay valid for
-- the transactions that committed before their replacement. The lock waits for all of these
-- except this one, which has a minute to commit. Only the table's owner can call it.
--
-- The secrets get into the row by a rewrite, which logical decoding doesn't show.
create or replace function {schema}.outbox_relay_rotate_secret() returns void as $$
begin
    lock table {secret};
    insert into {secret} (since, secret) select to_timestamp(0), '' where not exists (select from {secret});
    alter table {secret}
        alter column secret type bytea using {new_secret},
        alter column retired type jsonb using case secret when '' then retired else (jsonb_build_object(
            'secret', encode(secret, 'base64'), 'until', clock_timestamp() + interval '1 minute') || retired) - 16 end;
    perform pg_logical_emit_message(true, 'outbox_notice:0', '');
end;
$$ language plpgsql volatile
    set search_path = pg_catalog, pg_temp
    set lock_timeout = '500ms';
