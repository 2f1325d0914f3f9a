import { dataSource } from '../src/db.js'

await dataSource.setOptions({ dropSchema: true, synchronize: true }).initialize()
