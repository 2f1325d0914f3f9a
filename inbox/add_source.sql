-- Migrates a table inbox that was created from the examples of 0.1 to 0.4. It keeps all rows. Run it as the table's owner:
--
--     psql -v ON_ERROR_STOP=1 -v source='/app/outbox_relay' -f add_source.sql
--
-- source is the header ce-source of the messages that the consumers have handled, exactly as it is. With minimal headers, it is
-- their header Outbox-Origin-Id.
-- With a wrong source, the inbox no longer recognizes those events, and handles them again if they are repeated.
--
-- Consumers wait while the primary key is rebuilt. Their old code keeps working afterwards, and its rows get that source, too.

begin;
set local lock_timeout = '5s'; -- if it times out, nothing has changed: run the file again
alter table inbox
    add column source text not null default :'source',
    add column if not exists version text not null default '',
    drop constraint inbox_pkey,
    add primary key (consumer, source, event_id, version);
commit;
