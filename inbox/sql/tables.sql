-- Tables. To claim an event is to write its key to the table inbox, in the transaction of its effect: of the handler's writes.
--
-- Check the catalog first, since "if not exists" would lock a table that needs no change.

if to_regclass('inbox') is null then
    -- Each event that a consumer has handled, or has saved as a dead letter.
    -- With OUTBOX_FOLLOW=rows, a sweep is the relay's scan for pending rows, and its messages carry its time. swept_at is the time of
    -- the latest sweep that was seen for this id when this row was written. It is the Unix epoch if there was none, and null if unknown.
    create table inbox (
        consumer   text not null,
        source     text not null default '', -- the header ce-source, since two outboxes can have the same ids
        event_id   text not null,
        version    text not null default '', -- the header Outbox-Version, if the message has it
        handled_at timestamptz not null default now(),
        swept_at   timestamptz,
        primary key (consumer, source, event_id, version)
    );
elsif not exists (select from pg_attribute where attrelid = to_regclass('inbox') and attname = 'swept_at') then
    alter table inbox add column swept_at timestamptz;
end if;
if not exists (select from pg_attribute where attrelid = to_regclass('inbox') and attname = 'stored_at') then
    -- The time at which NATS stored the event's newest message. It is null if the claim didn't say, as before version 2.
    alter table inbox add column stored_at timestamptz;
end if;
if to_regclass('inbox_latest_version') is null then
    create index inbox_latest_version on inbox (consumer, source, event_id, handled_at) where version <> '';
end if;
if to_regclass('inbox_handled_at') is null then
    create index inbox_handled_at on inbox (handled_at);
end if;

if to_regclass('dead_letters') is null then
    -- Events that have failed, and untried ones that wait for those (is_follower). To try one again, set its column retry to true.
    -- Deleting a row gives up its event.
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
end if;
if not exists (select from pg_attribute where attrelid = to_regclass('dead_letters') and attname = 'is_follower') then
    -- A dead letter with a stream holds the later events with its order_key, and the later versions of its row. Those are saved as
    -- followers. See holds.sql.
    alter table dead_letters
        add column stream text,
        add column stored_at timestamptz,
        add column order_key bytea,
        add column is_follower boolean not null default false;
    create index on dead_letters (consumer, stream, order_key, id) where stream is not null;
end if;
if not exists (select from pg_attribute where attrelid = to_regclass('dead_letters') and attname = 'retry_at') then
    -- When the libraries set the column retry by themselves. It is null if only an operator does. See failures.sql.
    alter table dead_letters add column retry_at timestamptz;
    create index on dead_letters (consumer, retry_at) where retry_at is not null;
end if;

-- The roles that use an existing inbox need each new table, too.
select string_agg(distinct case when grantee = 0 then 'public' else grantee::regrole::text end, ', ') into consumer_roles
from pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner))) where oid = to_regclass('inbox') and privilege_type = 'INSERT';
consumer_roles := coalesce(consumer_roles, 'current_user');

if to_regclass('inbox_leases') is null then
    -- Which process pulls for a durable consumer. A crash empties this table. That is safe, since the order of events doesn't depend on it.
    create unlogged table inbox_leases (durable text primary key, holder text not null, expires_at timestamptz not null);
    execute 'grant select, insert, update on inbox_leases to ' || consumer_roles;
end if;

if to_regclass('inbox_durables') is null then
    -- The durable consumers whose events have their effects in this database. One that is created again gets a new row.
    create table inbox_durables (
        id           uuid primary key default gen_random_uuid(), -- also in the durable consumer's metadata
        consumer     text not null,
        stream       text not null,
        name         text not null,
        added_at     timestamptz not null default clock_timestamp(),
        -- planned until the durable consumer was seen in NATS, then linked, and replaced once another has its name.
        state        text not null default 'planned' check (state in ('planned', 'linked', 'replaced')),
        created      text, -- its creation time, as NATS writes it
        first_start  jsonb, -- the deliver policy of the first durable consumer with this name
        retention    text, -- the stream's, as of the last time that a subject was dropped

        -- To read the stream again, the library deletes the durable consumer, and creates it with this config. "replaces" has the old one's
        -- id, or its creation time if it has no id.
        replaces     text,
        config       jsonb,
        reread_until bigint not null default 0, -- the last sequence that the replaced one had delivered

        -- These columns have the place as of the last call of inbox_plan, and inbox_places has what came since. See inbox_place.
        sequence     bigint not null default 0, -- of the newest message that was handled or seen. inbox_place returns it as newest
        unhandled    bigint[] not null default '{}',
        delivery     bigint not null default 0,
        stored_at    timestamptz,
        placed_at    timestamptz, -- when the place was recorded
        pruned_until timestamptz, -- the newest stored_at of a pruned key

        -- See instances.sql. admitted has this database's instance and the one in the metadata, as of the last check that let events pass.
        admitted        text,
        admitted_after  bigint not null default 0, -- the newest sequence that was known here when this instance was admitted
        contested_since timestamptz,
        contested_at    timestamptz,

        -- When an event last became a dead letter for failing too long, and the least time until the next such dead letter,
        -- unless a handler succeeds. See failures.sql.
        gave_up_at    timestamptz,
        give_up_pause interval,
        marked_at     timestamptz, -- when an operator last set an event aside. Claims read inbox_marks only for an hour after that

        -- No event is handled while there is a stop_reason. An operator ends that with a decision.
        stop_reason  text,
        decision     text check (decision in ('read again', 'continue'))
    );
    execute 'grant select, insert, update on inbox_durables to ' || consumer_roles;
end if;

if to_regclass('inbox_subjects') is null then
    -- Each subject that a durable consumer's filter has, or once had.
    create table inbox_subjects (
        durable         uuid not null,
        subject         text not null,
        first_sequence  bigint not null default 0, -- the first sequence to handle, if the subject was added later
        skipped_from    bigint, -- null while the filter has the subject. Otherwise the first sequence that may be unhandled
        pruned_sequence bigint not null default 0,
        primary key (durable, subject)
    );
    execute 'grant select, insert, update on inbox_subjects to ' || consumer_roles;
end if;

if to_regclass('inbox_announcements') is null then
    -- The subjects that each running process wants.
    create unlogged table inbox_announcements (
        process    text primary key,
        durable    uuid not null,
        subjects   text[] not null,
        expires_at timestamptz not null
    );
    execute 'grant select, insert, update, delete on inbox_announcements to ' || consumer_roles;
end if;

if to_regclass('inbox_places') is null then
    -- A row for each transaction of the last few seconds. An update of one row would make transactions wait for each other, and would
    -- slow down beside a long snapshot.
    create table inbox_places (
        durable   uuid not null,
        sequence  bigint not null, -- the stream's sequence of the newest message that the transaction has handled or seen
        handled   bigint[] not null, -- the sequences of the transaction's own messages
        seen      bigint[], -- with concurrency, those of other messages that the process holds, unless an earlier row has them
        delivery  bigint not null, -- the durable consumer's number of the newest delivery
        stored_at timestamptz,
        placed_at timestamptz not null default clock_timestamp()
    );
    alter table inbox_places replica identity full; -- otherwise a publication of all tables forbids deletes
    execute 'grant select, insert, delete on inbox_places to ' || consumer_roles;
end if;

if to_regclass('inbox_pruning') is null then
    -- How far the current round of inbox_prune has come. It has at most one row.
    create table inbox_pruning (is_only boolean primary key default true check (is_only), handled_at timestamptz not null);
    execute 'grant select, insert, update on inbox_pruning to ' || consumer_roles;
end if;

if to_regclass('inbox_failures') is null then
    -- The messages whose handlers are failing. Libraries with a time limit use the column since, and clients without a library the column rejections.
    create table inbox_failures (
        durable    uuid,
        sequence   bigint,
        since      timestamptz not null default now(),
        rejections int not null default 0,
        primary key (durable, sequence)
    );
    execute 'grant select, insert, delete on inbox_failures to ' || consumer_roles;
end if;

if to_regclass('inbox_marks') is null then
    -- The events that an operator has set aside, until their dead letters are saved. Without a source, a mark matches any.
    create table inbox_marks (consumer text not null, event_id text not null, source text, marked_at timestamptz not null default clock_timestamp());
    alter table inbox_marks replica identity full;
    execute 'grant select, insert, delete on inbox_marks to ' || consumer_roles;
end if;
