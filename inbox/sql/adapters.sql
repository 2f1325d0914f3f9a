-- Functions for adapters
--
-- ORMs differ in how they bind arrays, bytes and numbers, and some can't read a column of the type void. So each of these functions takes
-- one text, and returns one. In JSON, bytes are base64.

create or replace function inbox_decode_all(list jsonb) returns bytea[] language sql immutable as $$
    select array(select decode(element, 'base64') from jsonb_array_elements_text(list) as element)
$$;

create or replace function inbox_base64(value bytea) returns text language sql immutable as $$
    select replace(encode(value, 'base64'), chr(10), '')
$$;

-- Makes a commit fail until inbox_finish is called. See inbox_refuse_commit.
create or replace function inbox_open_guard() returns void language plpgsql set search_path from current as $$
begin
    execute 'declare inbox_guard cursor with hold for select inbox_refuse_commit()';
end $$;

-- Permits the commit, and returns the transaction's id. It fails if the handler has rolled back, or has ignored an error.
create or replace function inbox_finish(unused text) returns text language plpgsql as $$
begin
    execute 'close inbox_guard';
    return pg_current_xact_id();
end $$;

-- Returns null if the transaction with this id has committed, and otherwise why its message must not be acknowledged.
-- An ORM can report success although Postgres has rolled back.
create or replace function inbox_check_commit(transaction_id text) returns text language sql as $$
    select case pg_xact_status(transaction_id::xid8)
        when 'committed' then null
        when 'in progress' then 'the transaction is still open: the inbox needs a transaction of its own, not one inside another'
        else 'the transaction was rolled back without an error: the handler must not ask for a rollback, ignore the error of a query, '
            || 'or leave a query running' end
$$;

-- Fails, so that Postgres frees the transaction's locks, and refuses the later statements of a handler that has run out of time.
create or replace function inbox_abort() returns void language plpgsql as $$
begin
    raise 'the handler has run out of time' using errcode = 'query_canceled';
end $$;

-- Calls the function with this name. a is the array of its arguments.
create or replace function inbox_dispatch(name text, a jsonb) returns jsonb language plpgsql as $$
begin
    case name
    when 'inbox_version' then
        return to_jsonb(inbox_version());
    when 'inbox_limit' then
        perform inbox_limit((a ->> 0)::int);
    when 'inbox_open_guard' then
        perform inbox_open_guard();
    when 'inbox_finish' then
        return to_jsonb(inbox_finish(''));
    when 'inbox_check_commit' then
        return to_jsonb(inbox_check_commit(a ->> 0));
    when 'inbox_abort' then
        perform inbox_abort();
    when 'inbox_lease' then
        return to_jsonb(inbox_lease(a ->> 0, a ->> 1, (a ->> 2)::int));
    when 'inbox_announce' then
        perform inbox_announce((a ->> 0)::uuid, a ->> 1, inbox_texts(a -> 2));
    when 'inbox_lock_durable' then
        perform inbox_lock_durable(a ->> 0, a ->> 1);
    when 'inbox_plan' then
        return to_jsonb(inbox_plan(a ->> 0));
    when 'inbox_claim_messages' then
        return (select jsonb_agg(claim) from inbox_claim_messages(a ->> 0, (a ->> 1)::uuid, a ->> 2, (a ->> 3)::bigint,
            inbox_texts(a -> 4)::bigint[], inbox_texts(a -> 5)::bigint[], inbox_decode_all(a -> 6), inbox_decode_all(a -> 7),
            inbox_decode_all(a -> 8), inbox_texts(a -> 9)::bigint[]) as claim);
    when 'inbox_offer' then
        return to_jsonb(inbox_offer(a ->> 0, (a ->> 1)::uuid, a ->> 2, (a ->> 3)::bigint, (a ->> 4)::bigint, (a ->> 5)::bigint,
            decode(a ->> 6, 'base64'), decode(a ->> 7, 'base64'), decode(a ->> 8, 'base64')));
    when 'inbox_save_letter' then
        return to_jsonb(inbox_save_letter(a ->> 0, (a ->> 1)::uuid, a ->> 2, (a ->> 3)::bigint, (a ->> 4)::bigint, (a ->> 5)::bigint,
            decode(a ->> 6, 'base64'), decode(a ->> 7, 'base64'), decode(a ->> 8, 'base64'), decode(a ->> 9, 'base64'), decode(a ->> 10, 'base64')));
    when 'inbox_save_failure' then
        return to_jsonb(inbox_save_failure(a ->> 0, (a ->> 1)::uuid, a ->> 2, (a ->> 3)::bigint, (a ->> 4)::bigint, (a ->> 5)::bigint,
            decode(a ->> 6, 'base64'), decode(a ->> 7, 'base64'), decode(a ->> 8, 'base64'), decode(a ->> 9, 'base64'), decode(a ->> 10, 'base64'),
            inbox_texts(a -> 11)::bigint[], a ->> 12, (a ->> 13)::bigint, (a ->> 14)::bigint));
    when 'inbox_lock_retry' then
        return to_jsonb(inbox_lock_retry(a ->> 0, (a ->> 1)::uuid, a ->> 2, inbox_texts(a -> 3)));
    when 'inbox_claim_letter' then
        return (select jsonb_agg(claim) from (
            select result, source, event_id, version,
                inbox_base64(subject) as subject, inbox_base64(headers) as headers, inbox_base64(payload) as payload
            from inbox_claim_letter((a ->> 0)::bigint)) as claim);
    when 'inbox_reschedule' then
        perform inbox_reschedule((a ->> 0)::bigint, decode(a ->> 1, 'base64'), (a ->> 2)::boolean, (a ->> 3)::boolean);
    end case;
    return null;
end $$;

-- Makes several calls in one statement, and returns the JSON of the last one's result. Each call is an array of a function's name and its
-- arguments, as in [["inbox_limit", 4000], ["inbox_version"]].
create or replace function inbox_call(calls text) returns text language plpgsql set search_path from current as $$
declare
    one_call jsonb;
    result jsonb;
begin
    if pg_is_in_recovery() then
        raise 'this server is a standby: the adapter must send the inbox''s statements to the primary' using errcode = 'read_only_sql_transaction';
    end if;
    for one_call in select jsonb_array_elements(calls::jsonb) loop
        result := inbox_dispatch(one_call ->> 0, one_call - 0);
    end loop;
    return coalesce(result, 'null');
end $$;
