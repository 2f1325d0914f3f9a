// A shop that uses pg-transactional-outbox, and knows nothing of the relay. Run each part in a process of its own, setup first:
//
//   npm install && npx tsc && DATABASE_URL=postgres://… NATS_URL=nats://… node dist/shop.js setup|consume|forward|write
//
// To replace the poller, follow the steps of docs/switching.md. init finds the CloudEvent that it sends.
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { setTimeout } from 'node:timers/promises'
import { AckPolicy, JetStreamApiError, jetstream, jetstreamManager } from '@nats-io/jetstream'
import { connect, headers } from '@nats-io/transport-node'
import pg from 'pg'
import {
  DatabaseSetup, executeTransaction, getDefaultLogger, initializeMessageStorage, initializePollingMessageListener,
  type DatabasePollingSetupConfig, type PollingListenerConfig, type StoredTransactionalMessage,
} from 'pg-transactional-outbox'

interface CloudEvent {
  specversion: string
  source: string
  id: string
  type: string
  subject: string
  time: string
  data: unknown
}

// parseLogin returns the user and password, or the token, in the first of the URLs. Unlike nats.go, nats.js ignores them there.
function parseLogin(servers: string[]): { user?: string, pass?: string, token?: string } {
  const { username, password } = new URL(servers[0].includes('://') ? servers[0] : `nats://${servers[0]}`)
  if (password) return { user: decodeURIComponent(username), pass: decodeURIComponent(password) }
  return username ? { token: decodeURIComponent(username) } : {}
}

const contentType = 'application/cloudevents+json'

const config: PollingListenerConfig = {
  outboxOrInbox: 'outbox',
  dbListenerConfig: { connectionString: process.env.DATABASE_URL },
  settings: {
    dbSchema: 'public',
    dbTable: 'outbox',
    nextMessagesFunctionName: 'next_outbox_messages',
    nextMessagesPollingIntervalInMs: 50,
    enableMaxAttemptsProtection: false,
    enablePoisonousMessageProtection: false,
  },
}
const logger = getDefaultLogger('shop')
const db = new pg.Pool({ ...config.dbListenerConfig, connectionTimeoutMillis: 20_000, statement_timeout: 20_000, query_timeout: 25_000 })
const servers = (process.env.NATS_URL || 'nats://127.0.0.1:4222').split(',')
const nc = await connect({ servers, ...parseLogin(servers), maxReconnectAttempts: -1 })
const stopped = once(process, 'SIGTERM')

/** Creates the tables and the stream. It fails in a database that has them, since the library would drop its table. */
async function setup(): Promise<void> {
  await db.query(`create table outbox ();
    create table orders (id serial primary key, event_id text not null);
    create table received (event_id text, order_id text, body text)`)
  const outbox: DatabasePollingSetupConfig = {
    outboxOrInbox: 'outbox', schema: 'public', table: 'outbox', nextMessagesName: config.settings.nextMessagesFunctionName,
    database: '', listenerRole: '', // only the library's grants need these
  }
  await db.query(DatabaseSetup.dropAndCreateTable(outbox))
  await db.query(DatabaseSetup.createPollingFunction(outbox))
  await db.query(DatabaseSetup.setupPollingIndexes(outbox))
  const manager = await jetstreamManager(nc)
  await manager.streams.add({ name: 'SHOP', subjects: ['shop.>'] })
  await manager.consumers.add('SHOP', { durable_name: 'shipping', filter_subject: 'shop.order.placed', ack_policy: AckPolicy.Explicit })
}

/** Places up to 100 orders per second. */
async function write(): Promise<void> {
  const store = initializeMessageStorage(config, logger)
  while (await Promise.race([stopped, setTimeout(10, 'go on')]) === 'go on') {
    await executeTransaction(await db.connect(), async (tx) => {
      const id = randomUUID()
      const { rows } = await tx.query<{ id: number }>('insert into orders (event_id) values ($1) returning id', [id])
      const order = rows[0].id
      await store({
        id, aggregateType: 'order', aggregateId: String(order), messageType: 'placed', segment: `shelf-${order % 5}`,
        payload: { order, product: 'café' },
      }, tx)
    })
  }
}

async function publish(row: StoredTransactionalMessage): Promise<void> {
  const event: CloudEvent = {
    specversion: '1.0', source: 'urn:shop', id: row.id, type: row.messageType, subject: row.aggregateId, time: row.createdAt, data: row.payload,
  }
  const header = headers()
  header.set('Content-Type', contentType)
  await jetstream(nc).publish(`shop.${row.aggregateType}.${row.messageType}`, JSON.stringify(event), { msgID: row.id, headers: header })
}

/** Runs the poller that the relay replaces. */
async function forward(): Promise<void> {
  const [shutdown] = initializePollingMessageListener(config, { handle: publish }, logger)
  await stopped
  await shutdown()
}

/** Records each event that it gets, and stops at a message that is none of the shop's. */
async function consume(): Promise<void> {
  const consumer = await jetstream(nc).consumers.get('SHOP', 'shipping')
  const messages = await consumer.consume({ abort_on_missing_resource: true })
  void stopped.then(() => messages.close())
  // The library doesn't report an outage, or a consumer that was lost during one.
  const check = setInterval(() => consumer.info().catch((err: unknown) => {
    if (err instanceof JetStreamApiError && err.status === 404) messages.stop(err)
    else console.error('waiting for NATS', String(err))
  }), 5000)
  console.log('consuming')
  for await (const message of messages) {
    const event = message.json<CloudEvent>()
    const isCloudEvent = message.headers?.get('Content-Type') === contentType && event.specversion === '1.0' && Date.parse(event.time) > 0
    if (!isCloudEvent || event.source !== 'urn:shop' || event.type !== 'placed') throw new Error(`unexpected message: ${message.string()}`)
    await db.query('insert into received values ($1, $2, $3)', [event.id, event.subject, JSON.stringify(event.data)])
    message.ack()
  }
  clearInterval(check)
  if (nc.isClosed()) throw await nc.closed() ?? new Error('the connection to NATS is closed')
}

const part = [setup, consume, forward, write].find(({ name }) => name === process.argv[2])
if (!part) throw new Error('usage: shop.js setup|consume|forward|write')
await part()
await nc.drain()
await db.end()
