create table {schema}.outbox_relay_lost
(
    slot     text   not null,
    refill   bigint not null,
    sequence bigint not null,
    id       text   null,
    run      text   null,
    version  text   null,
    constraint outbox_relay_lost_primary_key primary key (slot, refill, sequence)
);

comment on table {schema}.outbox_relay_lost is
    'Messages that the stream has lost, and that the relay has not sent again yet. One row per message, with its values from the arrays of outbox_relay_recent.';
comment on column {schema}.outbox_relay_lost.refill is
    'the epoch in which the relay found the loss. A later loss is sent first, since its messages came before those that still wait';
comment on column {schema}.outbox_relay_lost.run is
    'with a null id, ''hole'' marks a sequence that was already empty when the stream went back past it, or whose event NATS has rejected. A repeat of another event fills it';
