// This file runs the inbox's SQL on a pool of pg.
/** @import { Pool, PoolClient } from 'pg' */
/** @import { Caller, Claim, Database, HandlerCaller } from './internal.js' */
/** @import { Settings } from './settings.js' */
const { useConnection } = require('./connection.js')
const { explainEnd } = require('./failure.js')
const { guardTransaction } = require('./guard.js')
const { explain } = require('./install.js')

/**
 * @template T
 * @implements {Database}
 */
class PoolDatabase {
  #settings
  #pool

  /**
   * @param {Settings<T>} settings
   * @param {Pool} pool
   */
  constructor(settings, pool) {
    this.#settings = settings
    this.#pool = pool
  }

  /** @type {Database['call']} */
  call(name, values, timeoutMillis = this.#settings.timeoutMillis) {
    return useConnection(this.#pool, timeoutMillis, (client) => new PoolCaller(this.#settings, client).call(name, values))
  }

  /** @type {Database['runOwnTransaction']} */
  runOwnTransaction(work, { timeoutMillis = this.#settings.timeoutMillis, shouldCommit = () => true } = {}) {
    return useConnection(this.#pool, timeoutMillis, async (client) => {
      const tx = new PoolCaller(this.#settings, client)
      await tx.query(`begin isolation level read committed; select ${this.#settings.qualify('inbox_limit')}(${timeoutMillis})`)
      const result = await work(tx)
      await client.query(shouldCommit(result) ? 'commit' : 'rollback')
      return result
    })
  }

  /** @type {Database['runHandlerTransaction']} */
  runHandlerTransaction(work) {
    const settings = this.#settings
    return useConnection(this.#pool, settings.timeoutMillis, async (client) => {
      const tx = new PoolCaller(settings, client)
      // While the cursor is open, a commit fails. After a rollback it is gone, and so closing it fails.
      await tx.query(`begin; select ${settings.qualify('inbox_limit')}(${settings.timeoutMillis}); ` +
        `declare inbox_guard cursor with hold for select ${settings.qualify('inbox_refuse_commit')}()`)
      await work(tx)
      await client.query('close inbox_guard; commit').catch((/** @type {unknown} */ err) => {
        throw explainEnd(err)
      })
    })
  }
}

/**
 * PoolCaller uses one connection.
 * @template T
 * @implements {HandlerCaller}
 */
class PoolCaller {
  #settings
  #client

  /**
   * @param {Settings<T>} settings
   * @param {PoolClient} client
   */
  constructor(settings, client) {
    this.#settings = settings
    this.#client = client
  }

  /** @type {Caller['call']} */
  async call(name, values) {
    const { rows } = await this.#selectFrom(name, values)
    return rows[0][name]
  }

  /**
   * @param {string} name
   * @param {unknown[]} values
   * @returns {Promise<Claim[]>}
   */
  async readClaims(name, values) {
    return (await this.#selectFrom(name, values)).rows
  }

  /** @type {HandlerCaller['withHandlerTx']} */
  withHandlerTx(use) {
    return guardTransaction(this.#client, use)
  }

  /**
   * @param {string} name
   * @param {unknown[]} values
   */
  #selectFrom(name, values) {
    return this.query(`select * from ${this.#settings.qualify(name)}(${values.map((_, i) => `$${i + 1}`).join(', ')})`, values)
  }

  /**
   * @param {string} sql
   * @param {unknown[]} [values]
   */
  async query(sql, values) {
    try {
      return await this.#client.query(sql, values)
    } catch (err) {
      throw explain(err, this.#settings.inbox.schema)
    }
  }
}

exports.PoolDatabase = PoolDatabase
