-- Transactions and leases

-- Makes this transaction's commit survive a crash, since an ack follows it. A stronger setting stays.
create or replace function inbox_require_flush() returns void language plpgsql as $$
begin
    if current_setting('synchronous_commit') = 'off' then
        set local synchronous_commit = local;
    end if;
end $$;

-- Limits the statements, lock waits and idle time of this transaction, unless its limits are shorter already.
-- Postgres then frees the locks even if the client is frozen.
create or replace function inbox_limit(milliseconds int) returns void language plpgsql as $$
declare
    setting text;
begin
    foreach setting in array array['statement_timeout', 'lock_timeout', 'idle_in_transaction_session_timeout'] loop
        if current_setting(setting)::interval not between interval '1ms' and milliseconds * interval '1ms' then
            setting := set_config(setting, milliseconds::text, true);
        end if;
    end loop;
    -- None of those ends a COPY that waits for its client. Postgres 17 has a limit that does. It ends the session, so it comes last.
    if current_setting('transaction_timeout', true)::interval not between interval '1ms' and (milliseconds + 1000.0) * interval '1ms' then
        setting := set_config('transaction_timeout', least(milliseconds + 1000.0, 2147483647)::int::text, true);
    end if;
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
