-- outbox_relay_refuse_update is the function of the trigger check_outbox_update. The relay publishes a row as it was inserted, so
-- consumers would never see a later change. The trigger's arguments are the columns of the message.
create or replace function {schema}.outbox_relay_refuse_update() returns trigger as $$
declare
    before constant jsonb := to_jsonb(old);
    after  constant jsonb := to_jsonb(new);
    name   text;
begin
    foreach name in array tg_argv loop
        if before -> name is distinct from after -> name then
            raise exception 'column % of the pending event % can''t be changed: the relay publishes an event as it was inserted, and a deleted row is published, too',
                quote_ident(name), old.id
                using errcode = 'object_not_in_prerequisite_state', schema = tg_table_schema, table = tg_table_name, column = name,
                      hint = 'Insert the event once its values are final, or insert another event that corrects it. '
                          || 'If the relay has OUTBOX_FOLLOW=rows or OUTBOX_AFTER_PUBLISH=keep, run outbox-relay migrate with that setting.';
        end if;
    end loop;
    return null;
end;
$$ language plpgsql volatile
    set search_path = pg_catalog, pg_temp;
