-- This form of outbox_emit takes the payload as text. Every name is qualified and every type
-- exact, so it needs no search_path, which would keep Postgres from inlining it.
create or replace function {emit}(aggregate_type text, event_type text, payload text,
                                  aggregate_id text default null, headers jsonb default null) returns text as $$
    select {emit}(aggregate_type, event_type, pg_catalog.convert_to(payload, 'UTF8'), aggregate_id, headers)
$$ language sql volatile;
