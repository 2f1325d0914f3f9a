// See main.go. The tests compile this file in the project examples/node.
import { type Event, Malformed } from 'outbox-relay-inbox'
import pg from 'pg'
import { concurrency, echo, record } from './record.js'

async function insertEffect(tx: pg.PoolClient, event: Event<unknown>): Promise<void> {
  const { data, type } = event
  echo(event)
  if (type === 'panic') throw new Error('a bug')
  if (type === 'hang') await new Promise(() => {})
  if (type === 'insert after a rollback') void tx.query('rollback') // so the insert waits in the client's queue
  if (type === 'insert after a failed commit') await tx.query('commit').catch(() => {})
  if (type === 'NUL in the statement') await tx.query("select '\0'")
  if (type.startsWith('too large')) await tx.query('insert into small values ($1)', [2 ** 40])
  if (type === 'late query') setTimeout(() => tx.query("insert into effects values ('{}')").catch((err: Error) => console.log(err.message)), 100)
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

const db = new pg.Pool({ connectionString: process.env.DATABASE_URL, max: 10 + concurrency })
db.on('error', (err) => console.error(err.message))
await record<pg.PoolClient>({ db, ...process.env.WHOLE_BATCH ? { handleBatch: insertEffects } : { handle: insertEffect } })
await db.end()
