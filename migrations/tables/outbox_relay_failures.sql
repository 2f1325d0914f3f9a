create table {schema}.outbox_relay_failures
(
    outbox           regclass    not null,
    id               text        not null,
    status           text        not null,
    failed_at        timestamptz null,
    failed_reasons   text[]      null,
    failed_attempts  int         not null default 0,
    retried_at       timestamptz null,
    retried_attempts int         not null default 0,
    version          text        null,
    constraint outbox_relay_failures_primary_key primary key (outbox, id),
    constraint outbox_relay_failures_order unique (outbox, failed_at, id),
    constraint outbox_relay_failures_status_check check (status in ('pending', 'failed'))
);

comment on table {schema}.outbox_relay_failures is
    'Parked rows of tables that are used as they are. An entry is deleted when the relay marks or deletes its row.';
comment on column {schema}.outbox_relay_failures.status is
    'failed: the row is parked, whatever its marker says, unless that says published; pending: it was retried since';
comment on column {schema}.outbox_relay_failures.version is
    'if the relay follows rows, the failure lapses when the row has another version; null: it holds for any';
