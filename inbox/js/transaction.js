/** @import { PoolClient } from 'pg' */
/** @import { Settings } from './settings.js' */
const { useConnection } = require('./database.js')
const { hasCode, transactionEnded } = require('./failure.js')
const { explain } = require('./install.js')

// SQLSTATEs
const invalidCursorName = '34000'
const inFailedTransaction = '25P02'

/**
 * Database runs the inbox's own SQL.
 * @template T
 */
class Database {
  #settings

  /** @param {Settings<T>} settings */
  constructor(settings) {
    this.#settings = settings
  }

  /**
   * Calls one of the inbox's functions, and returns its rows.
   * @template R
   * @param {PoolClient} tx
   * @param {string} name
   * @param {unknown[]} values
   * @returns {Promise<R[]>}
   */
  async readRows(tx, name, values) {
    return (await this.#query(tx, `select * from ${this.#settings.qualify(name)}(${values.map((_, i) => `$${i + 1}`).join(', ')})`, values)).rows
  }

  /**
   * Calls one of the inbox's functions, and returns its result.
   * @template R
   * @param {PoolClient} tx
   * @param {string} name
   * @param {unknown[]} values
   * @returns {Promise<R>}
   */
  async call(tx, name, values) {
    /** @type {Record<string, R>[]} */
    const [row] = await this.readRows(tx, name, values)
    return row[name]
  }

  /**
   * Is like call, outside a transaction.
   * @template R
   * @param {string} name
   * @param {unknown[]} values
   * @returns {Promise<R>}
   */
  callAlone(name, values, timeoutMillis = this.#settings.timeoutMillis) {
    return useConnection(this.#settings.inbox.db, timeoutMillis, (connection) => this.call(connection, name, values))
  }

  /**
   * Runs work that calls no handler. Each of its statements sees what others have committed.
   * @template R
   * @param {(tx: PoolClient) => Promise<R>} work
   * @param {{ timeoutMillis?: number, shouldCommit?: (result: R) => boolean }} [options]
   * @returns {Promise<R>}
   */
  runOwnTransaction(work, { timeoutMillis = this.#settings.timeoutMillis, shouldCommit = () => true } = {}) {
    return useConnection(this.#settings.inbox.db, timeoutMillis, async (tx) => {
      await this.#query(tx, `begin isolation level read committed; select ${this.#settings.qualify('inbox_limit')}(${timeoutMillis})`)
      const result = await work(tx)
      await tx.query(shouldCommit(result) ? 'commit' : 'rollback')
      return result
    })
  }

  /**
   * Commits if work succeeds within the timeout. Work can't commit by itself.
   * @param {(tx: PoolClient) => Promise<void>} work
   */
  runHandlerTransaction(work) {
    const settings = this.#settings
    return useConnection(settings.inbox.db, settings.timeoutMillis, async (tx) => {
      // While the cursor is open, a commit fails. After a rollback it is gone, and so closing it fails.
      await this.#query(tx, `begin; select ${settings.qualify('inbox_limit')}(${settings.timeoutMillis}); ` +
        `declare inbox_guard cursor with hold for select ${settings.qualify('inbox_refuse_commit')}()`)
      await work(tx)
      await tx.query('close inbox_guard; commit').catch((/** @type {unknown} */ err) => {
        throw hasCode(err, invalidCursorName, inFailedTransaction) ? new Error(transactionEnded, { cause: err }) : err
      })
    })
  }

  /**
   * @param {PoolClient} tx
   * @param {string} sql
   * @param {unknown[]} [values]
   */
  async #query(tx, sql, values) {
    try {
      return await tx.query(sql, values)
    } catch (err) {
      throw explain(err, this.#settings.inbox.schema)
    }
  }
}

exports.Database = Database
