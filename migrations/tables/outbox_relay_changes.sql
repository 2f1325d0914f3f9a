create table {schema}.outbox_relay_changes
(
    slot       text   not null,
    commit_lsn pg_lsn not null,
    ordinal    bigint not null,
    version    text   not null,
    constraint outbox_relay_changes_primary_key primary key (slot, commit_lsn, ordinal)
);

comment on table {schema}.outbox_relay_changes is
    'The latest events whose rows differed from their inserts, if the relay follows rows. Recorded before they are sent, in case their messages are gone after a crash.';
comment on column {schema}.outbox_relay_changes.version is
    'the digest of the row that was read; a digest that no row has, if sessions have read different ones';
