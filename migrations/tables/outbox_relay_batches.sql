create table {schema}.outbox_relay_batches
(
    slot        text        not null,
    kind        text        not null,
    run         text        null,
    ids         text[]      not null,
    done        int         not null default 0,
    commit_lsn  pg_lsn      not null,
    ordinal     bigint      not null,
    recorded_at timestamptz not null default now(),
    versions    text[]      null,
    constraint outbox_relay_batches_primary_key primary key (slot),
    constraint outbox_relay_batches_kind_check check (kind in ('backfill', 'retry', 'replay'))
) with (fillfactor = 50);

comment on table {schema}.outbox_relay_batches is
    'Rows that a relay publishes from the table and not from its slot; at most one batch a slot. Recorded before any of them is sent.';
comment on column {schema}.outbox_relay_batches.run is
    'the name of a replay''s run, or of a sweep, whose kind is retry: part of its messages'' ids';
comment on column {schema}.outbox_relay_batches.ids is
    'the rows'' ids, in the order in which they are published';
comment on column {schema}.outbox_relay_batches.done is
    'how many of them, from the front, have an outcome that is recorded';
comment on column {schema}.outbox_relay_batches.commit_lsn is
    'with ordinal: the position of the checkpoint once all have an outcome';
comment on column {schema}.outbox_relay_batches.versions is
    'those that the rows had when the batch was recorded, if the relay follows rows';
