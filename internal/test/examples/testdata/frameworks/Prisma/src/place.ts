import { prisma } from './db.js'
import { recordPlaced } from './events.js'

console.log(await prisma.$transaction((tx) => recordPlaced(tx, 42)))
await prisma.$disconnect()
