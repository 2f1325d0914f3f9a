import { db } from './db.js'
import { recordPlaced } from './events.js'

console.log(await db.transaction((tx) => recordPlaced(tx, 42)))
await db.$client.end()
