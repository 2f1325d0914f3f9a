-- Upgrades an inbox that was copied from version 1.0.0 or older. The old code continues to work afterwards.
-- Run it with `psql -v ON_ERROR_STOP=1`, outside a transaction, and give the consumers' role the privileges that docs/privileges.md names.

set lock_timeout = '5s'; -- consumers would wait behind this statement. If it times out, run the file again
alter table inbox add column swept_at timestamptz;
reset lock_timeout;
create index concurrently inbox_latest_version on inbox (consumer, source, event_id, handled_at) where version <> '';

-- Events that can't be handled. To try one again, set its column retry to true.
create table dead_letters (
    id        bigint generated always as identity primary key,
    consumer  text not null,
    source    text not null, -- source, event_id and version are empty if the inbox can't store them
    event_id  text not null,
    version   text not null,
    subject   text not null,
    header    bytea not null, -- JSON. Header and payload are bytea, since text and jsonb reject some values
    payload   bytea not null,
    error     text not null,
    failed_at timestamptz not null default now(),
    retry     boolean not null default false
);
create index on dead_letters (consumer, event_id);
create index on dead_letters (consumer, id) where retry;
