-- Marks the rows that the forwarder has sent. Run it after the forwarder's stop, and before the relay's first start.
--
-- Watermill reads a row only once all older transactions have ended, so no row commits behind its cursor. That cursor is
-- the pair of transaction and offset: a row with a lower offset can still be unsent.
update watermill_outbox o set published_at = now()
from watermill_offsets_outbox c
where c.consumer_group = 'forwarder'
  and (o.transaction_id, o."offset") <= (c.last_processed_transaction_id, c.offset_acked);
