create table {schema}.outbox_relay_recent
(
    slot           text           not null,
    first_sequence bigint         not null,
    last_sequence  bigint         not null,
    sequences      bigint[]       null,
    ids            text[]         null,
    runs           text[]         null,
    versions       text[]         null,
    deleted        int8multirange not null default '{}',
    lost           int8multirange not null default '{}',
    recorded_at    timestamptz    not null default now(),
    constraint outbox_relay_recent_primary_key primary key (slot, first_sequence)
);

-- These arrays live for minutes, and compressing them would slow down a backlog.
alter table {schema}.outbox_relay_recent alter sequences set storage external;
alter table {schema}.outbox_relay_recent alter ids set storage external;
alter table {schema}.outbox_relay_recent alter runs set storage external;
alter table {schema}.outbox_relay_recent alter versions set storage external;

comment on table {schema}.outbox_relay_recent is
    'Which row each message of the last minutes was made from, in case a power cut at NATS loses it. One row for each step of the checkpoint.';
comment on column {schema}.outbox_relay_recent.sequences is
    'the sequences of the relay''s messages; null: all from first_sequence to last_sequence';
comment on column {schema}.outbox_relay_recent.ids is
    'the row of each message; null for an event without a row';
comment on column {schema}.outbox_relay_recent.runs is
    'the replay or sweep that sent each message, if any';
comment on column {schema}.outbox_relay_recent.versions is
    'the digest of each row as it was sent, or else a checksum of its published columns, where that is known';
comment on column {schema}.outbox_relay_recent.recorded_at is
    'when the step was recorded; -infinity if the entry may come from a backup';
comment on column {schema}.outbox_relay_recent.deleted is
    'sequences whose messages were removed by retention or on purpose, and are never sent again';
comment on column {schema}.outbox_relay_recent.lost is
    'sequences whose messages were lost, and were copied to outbox_relay_lost';
