-- Prepares Watermill's table for the relay, while the application and the forwarder run:
--
--   psql -v ON_ERROR_STOP=1 -f prepare.sql
--
-- If it fails with a lock timeout, run it again.

begin;
set local lock_timeout = '1s';

-- A row's payload is the forwarder's envelope. This unwraps it into the message that watermill-nats's NATSMarshaler sends.
create function watermill_message() returns trigger language plpgsql as $$
begin
  new.nats_subject := new.payload ->> 'destination_topic';
  new.nats_body := decode(new.payload ->> 'payload', 'base64');
  new.nats_headers := jsonb_build_object('_watermill_message_uuid', new.payload ->> 'uuid')
    || coalesce((new.payload ->> 'metadata')::jsonb, '{}');
  return new;
end $$;

alter table watermill_outbox
  add column published_at timestamptz,
  add column nats_subject text,
  add column nats_body bytea,
  add column nats_headers jsonb;

create trigger watermill_message before insert or update of payload on watermill_outbox
  for each row execute function watermill_message();
commit;

-- The primary key doesn't begin with "offset", by which the relay finds a row.
create unique index concurrently on watermill_outbox ("offset");
create index concurrently on watermill_outbox ("offset") where published_at is null;

-- On a large table, do this in batches.
update watermill_outbox set payload = payload where nats_subject is null;
