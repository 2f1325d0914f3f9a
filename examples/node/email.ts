// A consumer that writes an email for each order, once. SIGTERM lets it finish what it has begun.
//
//   npm install && npx tsc && DATABASE_URL=postgres://… NATS_URL=nats://user:password@… node dist/email.js
//
// With BATCH=100, up to 100 events share a transaction.
import { connect } from '@nats-io/transport-node'
import { consume, install, Malformed } from 'outbox-relay-inbox'
import pg from 'pg'
import { parseNatsURL } from './nats-url.js'

interface OrderPlaced {
  order: number
  customer: string
  product: string
  quantity: number
}

const db = new pg.Pool({ connectionString: process.env.DATABASE_URL, connectionTimeoutMillis: 10_000 })
db.on('error', (err) => console.error(err.message)) // an idle connection was lost: the next query opens another
await install(db)
const nc = await connect({ ...parseNatsURL(process.env.NATS_URL), maxReconnectAttempts: -1 })
const stop = new AbortController()
for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => stop.abort())

await consume<OrderPlaced>(nc, {
  name: 'email',
  stream: 'EVENTS',
  subject: 'events.order.placed',
  db,
  batch: Number(process.env.BATCH || 1),
  onOutcome: ({ result, event }) => console.log(result, event.id),
  handle: async (tx, { data }) => {
    if (!data?.order || !data.customer || !data.product || !(data.quantity > 0)) throw new Malformed('order, customer, product or quantity is missing')
    await tx.query('insert into mails (order_id, recipient, body) values ($1, $2, $3)',
      [data.order, data.customer, `Thank you, ${data.customer}: ${data.quantity} × ${data.product}`])
  },
}, stop.signal)
await nc.close() // unlike drain, this works during an outage, too
await db.end()
