create table {schema}.outbox_relay_leftovers
(
    slot        text        not null,
    id          text        not null,
    outcome     text        not null,
    reason      text        null,
    event       jsonb       null,
    waiting     boolean     not null default true,
    recorded_at timestamptz not null default now(),
    refused     text        null,
    refused_at  timestamptz null,
    version     text        null,
    constraint outbox_relay_leftovers_primary_key primary key (slot, id),
    constraint outbox_relay_leftovers_outcome_check check (outcome in ('published', 'failed'))
);

comment on table {schema}.outbox_relay_leftovers is
    'Outcomes of events that their rows do not have yet, since the application holds them locked, or Postgres refuses to change them; and rejected events whose row is gone.';
comment on column {schema}.outbox_relay_leftovers.id is
    'the event''s id';
comment on column {schema}.outbox_relay_leftovers.reason is
    'why a failed event was rejected';
comment on column {schema}.outbox_relay_leftovers.event is
    'a rejected event, kept whole in case its row goes';
comment on column {schema}.outbox_relay_leftovers.waiting is
    'whether the outcome is still to be written to the row; false: the row is gone, and this is what is left of the event';
comment on column {schema}.outbox_relay_leftovers.refused is
    'why Postgres refused to write the outcome to the row at the last attempt; null: it did not';
comment on column {schema}.outbox_relay_leftovers.version is
    'the outcome lapses if the row has another version; null: it holds for any';
