import { dataSource } from './db.js'
import { recordPlaced } from './events.js'

if (!dataSource.isInitialized) await dataSource.initialize()
console.log(await dataSource.transaction((tx) => recordPlaced(tx, 42)))
await dataSource.destroy()
