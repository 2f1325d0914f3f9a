import { boolean, jsonb, pgTable, serial, varchar } from 'drizzle-orm/pg-core'

export const outbox = pgTable('outbox', {
  id: serial().primaryKey(),
  type: varchar({ length: Number(process.env.WIDTH) }).notNull(),
  payload: jsonb().notNull(),
  processed: boolean().notNull().default(false),
})
