-- outbox_relay_check_partition_key raises object_not_in_prerequisite_state where
-- the outbox is partitioned by a column that the relay updates, at any level. The
-- update of such a column can move the row into another partition, which is an
-- insert: the relay would publish the event again.
-- It locks no partition, so a relay can start while somebody rewrites one.
create or replace function {schema}.outbox_relay_check_partition_key(outbox regclass) returns void as $$
declare
    key text := (with recursive tree(relid) as (select outbox::oid
                                                union all
                                                select inhrelid from tree join pg_inherits on inhparent = relid)
                 select string_agg(distinct attname::text, ', ')
                 from tree as part
                 join pg_partitioned_table on partrelid = part.relid
                 join pg_depend as d on d.classid = 'pg_class'::regclass and d.objid = part.relid
                     and d.refclassid = 'pg_class'::regclass and d.refobjid = part.relid and d.refobjsubid = 0
                     and d.deptype = 'i' -- a column of the key, by itself or within an expression
                 join pg_attribute on attrelid = part.relid and attnum = d.objsubid
                 where attname in ('status', 'published_at', 'failed_at', 'failed_reasons', 'failed_attempts',
                                   'retried_at', 'retried_attempts'));
begin
    if key is not null then
        raise exception 'table % is partitioned by %, which the relay updates: a row that moves to another partition would be published again', outbox, key
            using errcode = 'object_not_in_prerequisite_state',
                  hint = 'Partition it by a column that nobody updates, such as created_at.';
    end if;
end;
$$ language plpgsql stable
    set search_path = pg_catalog, pg_temp;
