import { sequelize } from './db.js'
import { recordPlaced } from './events.js'

console.log(await sequelize.transaction((transaction) => recordPlaced(transaction, 42)))
await sequelize.close()
