-- outbox_retry_all calls outbox_retry for every row that the relay has parked.
create or replace function {retry_all}() returns bigint as $$
declare
    ids text[];
begin
    with first_lock as (update {table} set status = 'pending' where (select false)) -- as in outbox_retry
    select array(select e.{id}::text from {table} as e where failed_at is not null and status = 'failed') into ids;
    return {retry}(variadic ids);
end;
$$ language plpgsql volatile
    set search_path = pg_catalog, pg_temp
    set jit = off;

comment on function {retry_all}() is
    'retries every row that the relay has parked; returns how many';
