import type { Adapter } from 'outbox-relay-inbox'
import type { Prisma, PrismaClient } from './generated/prisma/client.js'

export const prismaAdapter = (prisma: PrismaClient): Adapter<Prisma.TransactionClient> => ({
  transact: (work, timeout) => prisma.$transaction(work, { timeout, maxWait: timeout }),
  query: (sql, values, tx = prisma) => tx.$queryRawUnsafe(sql, ...values),
})
