-- Transactions and leases

-- Makes this transaction's commit survive a crash, since an ack follows it. A stronger setting stays.
-- Functions that run for each event call it as a variable's value, which takes less time than "perform".
create or replace function inbox_require_flush() returns text language sql as $$
    select case when current_setting('synchronous_commit') = 'off' then set_config('synchronous_commit', 'local', true) end
$$;

-- Limits the statements, lock waits and idle time of this transaction, unless its limits are shorter already.
-- Postgres then frees the locks even if the client is frozen.
create or replace function inbox_limit(milliseconds int) returns void language plpgsql as $$
declare
    -- The limits that end the session come a second after the others.
    last_resort constant text := least(milliseconds + 1000.0, 2147483647)::int;
    setting text;
begin
    foreach setting in array array['statement_timeout', 'lock_timeout', 'idle_in_transaction_session_timeout'] loop
        if current_setting(setting)::interval not between interval '1ms' and milliseconds * interval '1ms' then
            setting := set_config(setting, milliseconds::text, true);
        end if;
    end loop;
    -- None of those ends a statement that waits for its client. TCP does, if the client's host is gone or the client reads nothing.
    if strpos(version(), '-linux') > 0 then -- other systems log that they lack one of these options
        setting := set_config('tcp_keepalives_idle', '1', true) || set_config('tcp_keepalives_interval', '1', true)
            || set_config('tcp_user_timeout', last_resort, true);
    end if;
    -- Postgres 17 can also end a pipeline that its client doesn't complete. Only a COPY that waits for rows is left: see inbox_describe_blocker.
    if current_setting('transaction_timeout', true)::interval not between interval '1ms' and last_resort::int * interval '1ms' then
        setting := set_config('transaction_timeout', last_resort, true);
    end if;
end $$;

-- Describes a backend that has claimed events, and whose statement has waited for its client for so long. It returns null if there is none.
create or replace function inbox_describe_blocker(longer_than interval) returns text language plpgsql set search_path from current as $$
begin
    return (select 'the Postgres backend ' || pid || ' holds claims of the inbox, and waits for its client at '
            || coalesce(host(client_addr), 'a local socket') || ' to complete a statement such as COPY. '
            || 'If that process is frozen, end it, or run "select pg_terminate_backend(' || pid || ');"'
        from pg_stat_activity
        where datname = current_database() and state = 'active' and wait_event = 'ClientRead' and query_start < now() - longer_than
            and pid in (select pid from pg_locks where relation = 'inbox'::regclass and mode = 'RowExclusiveLock')
        order by query_start limit 1);
exception when insufficient_privilege then
    return null;
end $$;

-- Keeps a handler from committing, which would keep the claims without the rest of the work. A commit runs each open cursor that is
-- declared "with hold". So declare one for this function after the begin, and close it just before your own commit.
create or replace function inbox_refuse_commit() returns void language plpgsql as $$
begin
    raise 'the handler must not commit: use its transaction as it is, or a savepoint' using errcode = 'invalid_transaction_termination';
end $$;

-- Takes or renews the lease of a durable consumer, and reports whether the process has it. A renewal for 0 milliseconds ends it.
create or replace function inbox_lease(durable_key text, process text, milliseconds int) returns boolean
language plpgsql set search_path from current as $$
begin
    -- The insert alone would lock the row, and so write, each time that a waiting process asks.
    if exists (select from inbox_leases where durable = durable_key and holder <> process and expires_at > now()) then
        return false;
    end if;
    insert into inbox_leases as lease values (durable_key, process, now() + milliseconds * interval '1ms')
    on conflict (durable) do update set holder = excluded.holder, expires_at = excluded.expires_at
    where lease.holder = process or lease.expires_at <= now();
    return found;
end $$;
