-- outbox_retry_all calls outbox_retry for every row that the relay has parked.
create or replace function {retry_all}() returns bigint as $$
    select {retry}(variadic array(select e.{id}::text from {table} as e where failed_at is not null and status = 'failed'));
$$ language sql volatile
    set search_path = pg_catalog, pg_temp;

comment on function {retry_all}() is
    'retries every row that the relay has parked; returns how many';
