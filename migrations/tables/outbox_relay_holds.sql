create table {schema}.outbox_relay_holds
(
    outbox     regclass not null,
    id         text     not null,
    aggregate  bigint   not null,
    place      bigint   not null,
    commit_lsn pg_lsn   null,
    ordinal    bigint   null,
    constraint outbox_relay_holds_primary_key primary key (outbox, id),
    constraint outbox_relay_holds_order unique (outbox, aggregate, place, id)
);

comment on table {schema}.outbox_relay_holds is
    'The parked events of each aggregate, in commit order. Later events of that aggregate are parked behind them. The relay deletes an entry once its row is published or deleted.';
comment on column {schema}.outbox_relay_holds.aggregate is
    'a digest of the aggregate''s type and id';
comment on column {schema}.outbox_relay_holds.place is
    'the order within the aggregate; negative for an event that was parked before the aggregate had a hold';
comment on column {schema}.outbox_relay_holds.commit_lsn is
    'null unless the event is an unpublished follower. With ordinal, its position if it was listed before the checkpoint reached it; otherwise 0/0';
