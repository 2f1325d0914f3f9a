// Places an order with TypeORM, and prints the id of its event.
//
//   npm install && npx tsc && DATABASE_URL=postgres://… node dist/place.js
import { DataSource, EntitySchema } from 'typeorm'

interface Order {
  id?: number
  customer: string
  product: string
  quantity: number
}

const orders = new EntitySchema<Order>({
  name: 'orders',
  columns: {
    id: { type: 'bigint', primary: true, generated: true },
    customer: { type: 'text' },
    product: { type: 'text' },
    quantity: { type: 'int' },
  },
})

/** A row of the outbox, as far as the application fills it. */
interface Event {
  id?: string // of the trigger
  aggregate_type: string
  aggregate_id: string
  event_type: string
  payload: object
}

const events = new EntitySchema<Event>({
  name: 'events',
  // `outbox-relay migrate` manages this table. Without this line, TypeORM's next migration drops the columns that aren't listed here.
  synchronize: false,
  columns: {
    id: { type: 'text', primary: true, generated: true, insert: false },
    aggregate_type: { type: 'text' },
    aggregate_id: { type: 'text' },
    event_type: { type: 'text' },
    payload: { type: 'jsonb' },
  },
})

/** Writes the order and its event in one transaction, and returns the event. */
function place(db: DataSource, order: Order): Promise<Event> {
  return db.transaction(async (tx) => {
    const { id, ...placed } = await tx.save(orders, order)
    return tx.save(events, {
      aggregate_type: 'order', aggregate_id: String(id), event_type: 'placed', payload: { order: Number(id), ...placed },
    })
  })
}

const db = new DataSource({ type: 'postgres', url: process.env.DATABASE_URL, entities: [orders, events] })
await db.initialize()
const event = await place(db, { customer: 'Ada', product: 'tea pot', quantity: 1 })
console.log(event.id)
await db.destroy()
