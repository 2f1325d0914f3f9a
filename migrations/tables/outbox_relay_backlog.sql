create table {schema}.outbox_relay_backlog
(
    slot  text   not null,
    part  int    not null,
    ids   text[] not null,
    rows  int    not null,
    taken int    not null default 0,
    constraint outbox_relay_backlog_primary_key primary key (slot, part)
);

comment on table {schema}.outbox_relay_backlog is
    'The rows that a backfill publishes, by their ids, in parts; written in one reading of the outbox.';
comment on column {schema}.outbox_relay_backlog.ids is
    'the rows'' ids, in the order in which they are published';
comment on column {schema}.outbox_relay_backlog.rows is
    'how many ids that are';
comment on column {schema}.outbox_relay_backlog.taken is
    'how many of them, from the front, have been announced in outbox_relay_batches';
