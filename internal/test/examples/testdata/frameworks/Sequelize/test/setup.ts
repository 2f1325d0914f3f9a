import { sequelize } from '../src/db.js'
import '../src/events.js'

await sequelize.sync({ force: true })
