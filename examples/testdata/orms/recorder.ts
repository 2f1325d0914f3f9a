// The recorder for the variable ORM, which is prisma, typeorm or sequelize. See ../recorder/orms.go.
import { setTimeout as sleep } from 'node:timers/promises'
import { type Adapter, type Event, install, Malformed } from 'outbox-relay-inbox'
import { concurrency, echo, record, timeoutMillis } from './record.js'

/** What a handler does with a transaction. */
interface ORM<Tx> {
  adapter: Adapter<Tx>
  insert(tx: Tx, payload: object): Promise<unknown>
  commit(tx: Tx): Promise<unknown>
  rollback(tx: Tx): Promise<unknown>
  savepoint(tx: Tx, work: (tx: Tx) => Promise<void>): Promise<unknown>
  insertRefusedValue(tx: Tx): Promise<unknown>
  close(): Promise<void>
}

const url = process.env.DATABASE_URL ?? ''
const max = 10 + concurrency
const ignore = () => {}

async function recordWithPrisma(): Promise<void> {
  const { PrismaPg } = await import('@prisma/adapter-pg')
  const { PrismaClient } = await import('./generated/prisma/client.js')
  const { prismaAdapter } = await import('./prisma-adapter.js')
  const prisma = new PrismaClient({ adapter: new PrismaPg({ connectionString: url, max }) })
  await recordWith({
    adapter: prismaAdapter(prisma),
    insert: (tx, payload) => tx.effects.create({ data: { payload } }),
    commit: (tx) => tx.$executeRaw`commit`,
    rollback: (tx) => tx.$executeRaw`rollback`,
    savepoint: (tx, work) => tx.$transaction(work),
    insertRefusedValue: (tx) => tx.effects.create({ data: JSON.parse('{}') }),
    close: () => prisma.$disconnect(),
  })
}

async function recordWithTypeORM(): Promise<void> {
  const { DataSource, EntitySchema } = await import('typeorm')
  const { typeormAdapter } = await import('./typeorm-adapter.js')
  const effects = new EntitySchema<{ number: string, payload: object }>({
    name: 'effects',
    columns: { number: { type: 'bigint', primary: true, generated: true }, payload: { type: 'jsonb' } },
  })
  const dataSource = await new DataSource({ type: 'postgres', url, poolSize: max, entities: [effects] }).initialize()
  await recordWith({
    adapter: typeormAdapter(dataSource),
    insert: (tx, payload) => tx.insert(effects, { payload }),
    commit: async (tx) => tx.queryRunner?.commitTransaction(),
    rollback: async (tx) => tx.queryRunner?.rollbackTransaction(),
    savepoint: (tx, work) => tx.transaction(work),
    insertRefusedValue: (tx) => tx.query('insert into small values ($1)', [2 ** 40]),
    close: () => dataSource.destroy(),
  })
}

async function recordWithSequelize(): Promise<void> {
  const { DataTypes, Sequelize } = await import('sequelize')
  const { sequelizeAdapter } = await import('./sequelize-adapter.js')
  const sequelize = new Sequelize(url, { logging: false, pool: { max } })
  const effects = sequelize.define('effect', {
    number: { type: DataTypes.BIGINT, primaryKey: true, autoIncrement: true },
    payload: { type: DataTypes.JSONB, allowNull: false },
  }, { timestamps: false })
  await recordWith({
    adapter: sequelizeAdapter(sequelize),
    insert: (transaction, payload) => effects.create({ payload }, { transaction }),
    commit: (tx) => tx.commit(),
    rollback: (tx) => tx.rollback(),
    savepoint: (transaction, work) => sequelize.transaction({ transaction }, work),
    insertRefusedValue: (transaction) => effects.create({}, { transaction }),
    close: () => sequelize.close(),
  })
}

async function actOnType<Tx>(orm: ORM<Tx>, tx: Tx, { type, data }: Event<unknown>): Promise<unknown> {
  const exec = (sql: string, within = tx) => orm.adapter.query(sql, [], within)
  const insert = (within = tx) => orm.insert(within, data as object)
  switch (type) {
    case 'malformed': throw new Error('check the type', { cause: new Malformed() })
    case 'panic': throw new Error('a bug')
    case 'commit': case 'rollback': return exec(type)
    case 'Commit': return orm.commit(tx)
    case 'Rollback': return orm.rollback(tx)
    case 'ignored error': return exec('select 1 / 0').catch(ignore)
    case 'slow': return sleep(1.5 * timeoutMillis).then(() => insert())
    case 'busy':
      for (let elapsed = 0; elapsed < 1.5 * timeoutMillis; elapsed += 50) await insert().then(() => exec('select pg_sleep(0.05)::text'))
      return
    case 'refused value': return orm.insertRefusedValue(tx)
    case 'savepoint': return orm.savepoint(tx, async (inner) => void await insert(inner).then(() => exec('select 1 / 0', inner))).catch(ignore)
  }
}

// The adapter gets hooks. The first does what a query does that the handler hasn't awaited.
async function recordWith<Tx>(orm: ORM<Tx>): Promise<void> {
  if (process.env.INSTALL) await install(orm.adapter, process.env.SCHEMA)
  const types = new Map<Tx, string>() // that of each transaction's last event
  const transact: Adapter<Tx>['transact'] = async (work, timeout) => {
    let type: string | undefined
    await orm.adapter.transact(async (tx) => {
      await work(tx).finally(() => {
        type = types.get(tx)
        types.delete(tx)
      })
      if (type === 'hidden rollback') await orm.adapter.query('select 1 / 0', [], tx).catch(ignore)
    }, timeout)
    if (type === 'error after the commit') throw new Error('a hook has failed')
  }
  await record<Tx>({
    adapter: { ...orm.adapter, transact },
    handle: async (tx, event) => {
      types.set(tx, event.type)
      echo(event)
      await orm.insert(tx, event.data as object)
      await actOnType(orm, tx, event)
    },
  })
  await orm.close()
}

const recorders: Record<string, () => Promise<void>> = { prisma: recordWithPrisma, typeorm: recordWithTypeORM, sequelize: recordWithSequelize }
await recorders[process.env.ORM ?? '']()
