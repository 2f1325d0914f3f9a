create table {schema}.outbox_relay_deferred
(
    id          text collate "C" not null,
    outbox      regclass         not null,
    outbox_name text             null,
    body        bytea            not null,
    constraint outbox_relay_deferred_primary_key primary key (id)
);

comment on table {schema}.outbox_relay_deferred is
    'Events of outbox_emit that were emitted without a secret or a slot. The relay moves them to WAL.';
comment on column {schema}.outbox_relay_deferred.outbox_name is
    'the outbox''s name at that time, by which a table that replaces it gets the event';
comment on column {schema}.outbox_relay_deferred.body is
    'the logical message without its signature';
