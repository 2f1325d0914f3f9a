// Writes an event for each one that it handles, in the same trace. It first tests its handler. See ../forwarder/main.go.
import assert from 'node:assert'
import { NodeTracerProvider } from '@opentelemetry/sdk-trace-node'
import { type Event, testHandler } from 'outbox-relay-inbox'
import pg from 'pg'
import { record } from './record.js'
import { continueTrace, traceHeaders } from './trace.js'

async function handle(tx: pg.PoolClient, event: Event<unknown>): Promise<void> {
  await continueTrace(event, () => tx.query("insert into events (aggregate_type, aggregate_id, event_type, payload, headers) values ('mail', $1, 'sent', $2, $3)",
    [event.header['ce-subject']?.[0], event.data, traceHeaders()]))
}

new NodeTracerProvider().register()
const db = new pg.Pool({ connectionString: process.env.DATABASE_URL })
const tx = await db.connect()
await tx.query('begin')
await testHandler(tx, handle, { aggregateType: 'order', aggregateId: 'o-42', eventType: 'placed', payload: { order: 42 } })
assert.deepEqual((await tx.query("select payload from events where aggregate_id = 'o-42'")).rows, [{ payload: { order: 42 } }])
await tx.query('rollback')
tx.release()
await record<pg.PoolClient>({ db, handle })
await db.end()
