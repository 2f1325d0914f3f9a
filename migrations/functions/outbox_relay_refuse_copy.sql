-- outbox_relay_refuse_copy is the function of the trigger check_outbox_insert. The outbox's own trigger gives each row a new id and
-- makes it pending, so a row that is loaded from a copy would be published again, and no inbox could tell. While that trigger is
-- disabled, a row keeps its id and status, and may be loaded.
--
-- An ORM may send an id of its own, which that trigger overwrites. So a pending row counts as a copy only if its id looks like
-- a built-in one, and it was created over a minute before the transaction began.
create or replace function {schema}.outbox_relay_refuse_copy() returns trigger as $$
declare
    overwriting name;
begin
    if (new.status in ('published', 'failed') or new.id::text ~ '^event_[0-9A-Z]{26}$' and new.created_at < now() - interval '1 minute') is not true then
        return new;
    end if;
    select tgname into overwriting
    from pg_trigger join pg_proc on pg_proc.oid = tgfoid
    where tgrelid = tg_relid and tgenabled in ('O', 'A') and prosrc ~ 'new[.]retried_attempts = 0';
    if not found then
        return new;
    end if;
    raise exception 'row % is a copy of an earlier event: inserting it would publish that event again, with a new id', new.id
        using errcode = 'object_not_in_prerequisite_state', schema = tg_table_schema, table = tg_table_name,
              hint = format('To load rows with their ids and statuses, run as the owner: BEGIN; ALTER TABLE %1$s DISABLE TRIGGER %2$I; your load; '
                            'ALTER TABLE %1$s ENABLE TRIGGER %2$I; COMMIT. For a new event, leave out the id.',
                            coalesce(pg_partition_root(tg_relid), tg_relid::regclass), overwriting);
end;
$$ language plpgsql volatile
    set search_path = pg_catalog, pg_temp;
