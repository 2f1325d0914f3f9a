import { DataSource, EntitySchema } from 'typeorm'
import { events } from './events.js'

const orders = new EntitySchema({
  name: 'orders',
  columns: {
    id: { type: 'int', primary: true },
    // NEXT note: { type: 'text', nullable: true },
  },
})

export const dataSource = new DataSource({ type: 'postgres', url: process.env.DATABASE_URL, entities: [orders, events], migrations: ['migrations/*.js'] })
