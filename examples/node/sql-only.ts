// Handles each event once and in order with only the inbox's SQL, as a model for any language. Run inbox/inbox.sql first.
// It exits at an outage of Postgres, so have it restarted.
//
//   npm install && npx tsc && DATABASE_URL=postgres://… NATS_URL=nats://… node dist/sql-only.js
import { AckPolicy, type JsMsg, jetstream, jetstreamManager } from '@nats-io/jetstream'
import { connect, nanos } from '@nats-io/transport-node'
import pg from 'pg'
import { parseNatsURL } from './nats-url.js'

const name = 'archive'
const timeoutMillis = 4000
// These classes of SQLSTATE say that Postgres refuses a value, so waiting won't help.
const rejectionCodes = /^(22|23|54)/

async function doWork(db: pg.Client, msg: JsMsg): Promise<void> {
  await db.query('insert into archive (payload) values ($1)', [msg.string()])
}

async function handle(db: pg.Client, msg: JsMsg): Promise<void> {
  const headers = Buffer.from([...msg.headers ?? []].map(([header, values]) => `${header}: ${values[0]}\n`).join(''))
  try {
    await db.query('begin')
    await db.query('select inbox_limit($1)', [timeoutMillis])
    const { rows } = await db.query<{ is_new: boolean }>('select inbox_claim($1, $2) as is_new', [name, headers])
    if (rows[0].is_new) await doWork(db, msg)
    const end = await db.query('commit')
    if (end.command !== 'COMMIT') throw new Error('rolled back: the work has continued after an error of Postgres')
  } catch (err) {
    await db.query('rollback')
    if (!(err instanceof pg.DatabaseError && rejectionCodes.test(err.code ?? ''))) {
      console.error('not handled yet:', String(err))
      return msg.nak(1000)
    }
    await db.query('select inbox_dead_letter($1, $2, $3, $4, $5)', [name, Buffer.from(msg.subject), headers, Buffer.from(msg.data), Buffer.from(err.message)])
  }
  msg.ack()
}

const db = new pg.Client(process.env.DATABASE_URL)
await db.connect()
const nc = await connect({ ...parseNatsURL(process.env.NATS_URL), maxReconnectAttempts: -1 })
const { consumers } = await jetstreamManager(nc)
// With one unacknowledged message at a time, NATS keeps the order, however many processes run.
await consumers.add('EVENTS', { durable_name: name, ack_policy: AckPolicy.Explicit, ack_wait: nanos(timeoutMillis + 1000), max_ack_pending: 1, max_deliver: -1 })
const durable = await jetstream(nc).consumers.get('EVENTS', name)
for await (const msg of await durable.consume({ expires: 5000, abort_on_missing_resource: true })) await handle(db, msg)
throw new Error('the subscription has ended')
