// See main.go. The tests compile this file in the project examples/node.
import { connect } from '@nats-io/transport-node'
import { consume, type Event, Malformed } from 'outbox-relay-inbox'
import pg from 'pg'
import { parseNatsURL } from './nats-url.js'

async function insertEffect(tx: pg.PoolClient, { data, header, subject, type }: Event<unknown>): Promise<void> {
  if (type === 'panic') throw new Error('a bug')
  if (type === 'hang') await new Promise(() => {})
  if (type === 'insert after a rollback') void tx.query('rollback') // so the insert waits in the client's queue
  if (type === 'insert after a failed commit') await tx.query('commit').catch(() => {})
  if (type === 'NUL in the statement') await tx.query("select '\0'")
  if (type.startsWith('too large')) await tx.query('insert into small values ($1)', [2 ** 40])
  if (type === 'late query') setTimeout(() => tx.query("insert into effects values ('{}')").catch((err: Error) => console.log(err.message)), 100)
  if (type === 'echo') console.log('echo', Buffer.from(JSON.stringify([subject, header.Odd, data])).toString('hex'))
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

const concurrency = Number(process.env.CONCURRENCY ?? 0)
const db = new pg.Pool({ connectionString: process.env.DATABASE_URL, max: 10 + concurrency })
db.on('error', (err) => console.error(err.message))
const nc = await connect({ ...parseNatsURL(process.env.NATS_URL), maxReconnectAttempts: -1, reconnectTimeWait: 100 })
const keyHeader = process.env.KEY_HEADER
const stop = new AbortController()
process.once('SIGTERM', () => stop.abort())
await consume<unknown>(nc, {
  name: 'recorder',
  stream: process.env.STREAM ?? 'EVENTS',
  subjects: process.env.ALL_SUBJECTS ? undefined : (process.env.SUBJECTS ?? 'events.order.placed').split(' '),
  domain: process.env.DOMAIN,
  from: process.env.FROM_NOW ? new Date() : undefined,
  key: keyHeader ? ({ header }) => header[keyHeader]?.[0] ?? '' : undefined,
  decode: process.env.DECODE_TEXT ? (payload) => ({ text: payload.toString() }) : undefined,
  db,
  schema: process.env.SCHEMA,
  batch: Number(process.env.BATCH ?? 0),
  concurrency,
  window: Number(process.env.WINDOW ?? 0),
  giveUpAfterMillis: Number(process.env.GIVE_UP_MILLIS ?? 0),
  timeoutMillis: Number(process.env.TIMEOUT_MILLIS ?? 0),
  ...(process.env.WHOLE_BATCH ? { handleBatch: insertEffects } : { handle: insertEffect }),
  onOutcome: process.env.QUIET ? undefined : ({ result, event }) => console.log('outcome', result, event.id),
}, stop.signal)
await nc.close()
await db.end()
