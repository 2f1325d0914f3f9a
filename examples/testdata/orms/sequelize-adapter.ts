import type { Adapter } from 'outbox-relay-inbox'
import type { Sequelize, Transaction } from 'sequelize'

export const sequelizeAdapter = (sequelize: Sequelize): Adapter<Transaction> => ({
  transact: (work) => sequelize.transaction(work),
  query: async (sql, bind, transaction) => (await sequelize.query(sql, { bind, transaction, logging: false }))[0],
})
