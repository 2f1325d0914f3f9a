-- The tables of this example, besides the outbox that `outbox-relay migrate` makes.

-- The shop's.
create table stock (
    product   text primary key,
    available int not null check (available >= 0)
);
create table orders (
    id        bigint generated always as identity primary key,
    customer  text not null,
    product   text not null,
    quantity  int not null check (quantity > 0),
    placed_at timestamptz not null default now()
);

-- What the consumers did: the id of each event stands in one transaction with its
-- effect. The inbox must be in the database of the effects, not in that of the shop.
create table inbox (
    consumer   text not null,
    source     text not null default '', -- the header ce-source: two outboxes can have the same ids
    event_id   text not null,
    version    text not null default '', -- the header Outbox-Version, if the message has it
    handled_at timestamptz not null default now(),
    swept_at   timestamptz,              -- the last sweep seen for this id when this row was written; 1970: none; null: unknown
    primary key (consumer, source, event_id, version)
);
create index inbox_latest_version on inbox (consumer, source, event_id, handled_at) where version <> '';

-- Events that can't be handled. To try one again, set its column retry to true.
create table dead_letters (
    id        bigint generated always as identity primary key,
    consumer  text not null,
    source    text not null, -- source, event_id and version are empty if the inbox can't store them
    event_id  text not null,
    version   text not null,
    subject   text not null,
    header    bytea not null, -- JSON. Header and payload are bytea, since text and jsonb reject some values
    payload   bytea not null,
    error     text not null,
    failed_at timestamptz not null default now(),
    retry     boolean not null default false
);
create index on dead_letters (consumer, event_id);
create index on dead_letters (consumer, id) where retry;

-- The warehouse's.
create table shelf (
    product text primary key,
    count   int not null
);
create table parcels (
    order_id bigint not null,
    product  text not null,
    quantity int not null
);

-- The mails that wait to be sent.
create table mails (
    order_id  bigint not null,
    recipient text not null,
    body      text not null
);
