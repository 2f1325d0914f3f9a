import type { Adapter } from 'outbox-relay-inbox'
import type { DataSource, EntityManager } from 'typeorm'

export const typeormAdapter = (dataSource: DataSource): Adapter<EntityManager> => ({
  transact: (work) => dataSource.transaction(work),
  query: (sql, values, tx = dataSource.manager) => tx.query(sql, values),
})
