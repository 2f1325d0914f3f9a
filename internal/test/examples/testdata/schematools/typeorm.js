import { DataSource, EntitySchema } from 'typeorm'

const columns = {
  id: { type: 'int', primary: true, generated: true },
  type: { type: 'varchar', length: process.env.WIDTH, nullable: true },
  payload: { type: 'jsonb' },
  processed: { type: 'boolean', default: false },
}
const entities = [new EntitySchema({ name: 'outbox', columns })]
const source = await new DataSource({ type: 'postgres', url: process.env.DATABASE_URL, entities }).initialize()
const { upQueries } = await source.driver.createSchemaBuilder().log()
console.log(upQueries.length ? upQueries : 'No changes detected')
await source.synchronize()
await source.destroy()
