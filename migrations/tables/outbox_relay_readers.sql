create table {schema}.outbox_relay_readers
(
    outbox      regclass not null,
    outbox_name text     not null,
    slots       name[]   not null,
    datname     name     not null,
    datid       oid      not null,
    constraint outbox_relay_readers_primary_key primary key (outbox)
);

comment on table {schema}.outbox_relay_readers is
    'The slot from which a relay reads each outbox. outbox_emit writes to WAL only while that slot exists.';
comment on column {schema}.outbox_relay_readers.outbox_name is
    'the outbox''s last known name, by which a table that replaces it gets its unread events';
comment on column {schema}.outbox_relay_readers.slots is
    'after an upgrade, all slots that can be the relay''s, until the relay registers its own';
comment on column {schema}.outbox_relay_readers.datname is
    'with datid: the slots'' database; in a copy of the database, the row counts for nothing';

-- Without statistics, Postgres assumes ten pages, and outbox_emit pays for an index scan.
analyze {schema}.outbox_relay_readers;
