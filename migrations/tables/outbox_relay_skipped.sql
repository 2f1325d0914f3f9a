create table {schema}.outbox_relay_skipped
(
    slot        text        not null,
    reason      text        not null,
    commit_lsn  pg_lsn      not null,
    ordinal     bigint      not null,
    times       bigint      not null default 1,
    id          text        null,
    body        bytea       null,
    recorded_at timestamptz not null default now(),
    constraint outbox_relay_skipped_primary_key primary key (slot, reason, commit_lsn, ordinal)
);

comment on table {schema}.outbox_relay_skipped is
    'Rows and messages that a relay has neither published nor parked. status and wait report them until you delete them here.';
comment on column {schema}.outbox_relay_skipped.times is
    '1, except in the row with commit_lsn 0/0, which counts the skips that exceed the table''s limits';
comment on column {schema}.outbox_relay_skipped.body is
    'an emitted event whose signature could not be checked; anybody who may connect can have written it';
