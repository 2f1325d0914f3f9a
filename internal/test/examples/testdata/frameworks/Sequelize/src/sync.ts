import { sequelize } from './db.js'
import './events.js'

await sequelize.sync({ alter: true })
await sequelize.close()
