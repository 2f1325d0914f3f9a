// See main.go. The tests compile this file in the project examples/node.
import { connect } from '@nats-io/transport-node'
import { consume, type Event, Malformed } from 'outbox-relay-inbox'
import pg from 'pg'
import { parseNatsURL } from './nats-url.js'

async function insertEffect(tx: pg.PoolClient, { data, type }: Event<unknown>): Promise<void> {
  if (type === 'malformed') throw new Error('check the type', { cause: new Malformed() })
  await tx.query('insert into effects (payload) values ($1)', [data]).catch((err: pg.DatabaseError) => {
    if (err.code !== '23505') throw err
  })
  if (type === 'released') tx.release()
  if (['commit', 'Commit', 'rollback'].includes(type)) await tx.query(type)
}

async function insertEffects(tx: pg.PoolClient, events: Event<unknown>[]): Promise<void> {
  await tx.query('insert into effects (payload) select unnest($1::jsonb[])', [events.map(({ data }) => data)])
}

const db = new pg.Pool({ connectionString: process.env.DATABASE_URL })
db.on('error', (err) => console.error(err.message))
const nc = await connect({ ...parseNatsURL(process.env.NATS_URL), maxReconnectAttempts: -1, reconnectTimeWait: 100 })
const stop = new AbortController()
process.once('SIGTERM', () => stop.abort())
await consume<unknown>(nc, {
  name: 'recorder',
  stream: process.env.STREAM ?? 'EVENTS',
  subject: process.env.ALL_SUBJECTS ? undefined : 'events.order.placed',
  db,
  schema: process.env.SCHEMA,
  batch: Number(process.env.BATCH ?? 0),
  timeoutMillis: Number(process.env.TIMEOUT_MILLIS ?? 0),
  ...(process.env.WHOLE_BATCH ? { handleBatch: insertEffects } : { handle: insertEffect }),
  onOutcome: process.env.QUIET ? undefined : ({ result, event }) => console.log('outcome', result, event.id),
}, stop.signal)
await nc.close()
await db.end()
