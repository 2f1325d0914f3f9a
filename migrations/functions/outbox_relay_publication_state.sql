-- outbox_relay_publication_state is the fingerprint in the checkpoint: null where
-- the publication does not publish the table, else a text that changes whenever
-- inserts may have been missed.
-- THE ONE PLACE that defines the fingerprint.
create or replace function {schema}.outbox_relay_publication_state(publication name, outbox regclass) returns text as $$
    select concat_ws(' ', p.oid, p.xmin, r.oid, r.xmin, r.prrelid)
    from pg_publication as p
    join pg_publication_rel as r on r.prpubid = p.oid
    where p.pubname = publication and r.prrelid = outbox;
$$ language sql stable
    set search_path = pg_catalog, pg_temp;
