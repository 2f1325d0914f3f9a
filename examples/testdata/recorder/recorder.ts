// See main.go. The tests compile this file next to examples/node/inbox.ts.
import { connect } from '@nats-io/transport-node'
import pg from 'pg'
import { consume } from './inbox.js'

const db = new pg.Pool({ connectionString: process.env.DATABASE_URL })
db.on('error', (err) => console.error(err.message))
await consume<unknown>(await connect({ servers: process.env.NATS_URL }), {
  name: 'recorder',
  stream: process.env.STREAM ?? 'EVENTS',
  subject: 'events.order.placed',
  db,
  timeoutMillis: Number(process.env.TIMEOUT_MILLIS ?? 0),
  handle: async (tx, { data }) => {
    await tx.query('insert into effects (payload) values ($1)', [data]).catch((err: pg.DatabaseError) => {
      if (err.code !== '23505') throw err
    })
  },
}, new AbortController().signal)
