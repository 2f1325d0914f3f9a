// An inbox: each event of a JetStream stream is handled once, however often it comes. Its id and version are kept in one
// transaction with its effect, in the table inbox of examples/orders/tables.sql.
import { AckPolicy, DeliverPolicy, JetStreamApiError, jetstream, jetstreamManager, type JsMsg } from '@nats-io/jetstream'
import type { NatsConnection } from '@nats-io/transport-node'
import type { Pool, PoolClient } from 'pg'

/** What handle throws if the event can never be handled. Any other error is taken for one that passes. */
export class Malformed extends Error {}

/** What handle gets. T is the type of the payload. */
export interface Event<T> {
  source: string // names the outbox, since those that share a stream can have the same ids
  id: string // the row's, the same each time the event comes
  version: string // differs for each content of a row that is reused; empty with OUTBOX_FOLLOW=inserts
  type: string // empty with OUTBOX_HEADERS=minimal
  data: T
  traceparent: string // empty: there is none
}

export interface Inbox<T> {
  name: string // in the table: consumers of several partitions share it
  durable?: string // name of the durable consumer; default: name
  stream: string
  subject: string // wildcards allowed
  from?: Date // a new durable consumer starts with the events stored since; default: with the oldest
  db: Pool
  /** Does the work for an event, in the transaction that keeps its id. */
  handle: (tx: PoolClient, event: Event<T>) => Promise<void>
}

/** Handles events in commit order until the signal comes, and returns when the one at hand is done. */
export async function consume<T>(nc: NatsConnection, inbox: Inbox<T>, signal: AbortSignal): Promise<void> {
  const durable = inbox.durable ?? inbox.name
  const config = {
    durable_name: durable,
    filter_subject: inbox.subject,
    ack_policy: AckPolicy.Explicit,
    max_ack_pending: 1, // one at a time: in order, however many processes run
    ...(inbox.from && { deliver_policy: DeliverPolicy.StartTime, opt_start_time: inbox.from.toISOString() }),
  }
  const { consumers } = await jetstreamManager(nc)
  await consumers.add(inbox.stream, config).catch(() => consumers.update(inbox.stream, durable, config))
  const messages = await (await jetstream(nc).consumers.get(inbox.stream, durable)).consume({ max_messages: 1 })
  signal.addEventListener('abort', () => messages.stop())
  // The library asks a consumer that is gone with its stream forever: end, so that a restart makes another.
  const check = setInterval(() => consumers.info(inbox.stream, durable).catch((err) => {
    if (err instanceof JetStreamApiError && [10014, 10059].includes(err.code)) messages.stop(err) // consumer or stream not found
  }), 10_000)
  if (signal.aborted) messages.stop()
  console.log('consuming')
  try {
    for await (const msg of messages) await take(inbox, msg)
  } finally {
    clearInterval(check)
  }
}

// take handles a message and answers it. An answer that is lost lets it come again.
async function take<T>(inbox: Inbox<T>, msg: JsMsg): Promise<void> {
  const header = (name: string) => msg.headers?.get(name) ?? ''
  const id = eventId(header)
  try {
    if (!id) throw new Malformed('it has no id')
    const source = header('ce-source') || header('Outbox-Origin-Id')
    const event = { source, id, version: header('Outbox-Version'), type: header('ce-type'), data: parse<T>(msg), traceparent: header('traceparent') }
    const again = await once(inbox, event)
    console.log('handled', id, again ? 'again' : '')
    await msg.ackAck()
  } catch (err) {
    if (err instanceof Malformed) {
      console.error('never handled', id, String(err))
      msg.term(String(err))
    } else {
      console.error('not handled yet', id, String(err))
      msg.nak(Math.min(100 * 2 ** msg.info.deliveryCount, 60_000))
    }
  }
}

// eventId returns the id of a message's event, which a replay keeps; empty if the message has none.
function eventId(header: (name: string) => string): string {
  const messageId = header('Outbox-Id') || header('Nats-Msg-Id') // all there is with OUTBOX_HEADERS=minimal
  const run = header('Outbox-Replay')
  if (header('ce-id')) return header('ce-id')
  if (run) return messageId.slice(0, -`:${run}`.length)
  return header('Outbox-Version') ? messageId.replace(/:sweep-[0-9a-z]+$/, '') : messageId // a row that fell due, or was pending again
}

function parse<T>(msg: JsMsg): T {
  try {
    return msg.json<T>()
  } catch (err) {
    throw new Malformed(String(err))
  }
}

// once does the work for an event and keeps its id, both or neither.
async function once<T>(inbox: Inbox<T>, event: Event<T>): Promise<boolean> {
  const tx = await inbox.db.connect()
  try {
    await tx.query('begin')
    const kept = await tx.query('insert into inbox (consumer, source, event_id, version) values ($1, $2, $3, $4) on conflict do nothing',
      [inbox.name, event.source, event.id, event.version])
    if (kept.rowCount) await inbox.handle(tx, event)
    const end = await tx.query('commit')
    if (end.command !== 'COMMIT') throw new Error('rolled back: handle went on after an error of Postgres')
    tx.release()
    return !kept.rowCount
  } catch (err) {
    tx.release(true) // closes the connection, which rolls back, also where it doesn't answer
    throw err
  }
}
