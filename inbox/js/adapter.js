// This file runs the inbox's SQL through an adapter. ../sql/adapters.sql has the other side.
/** @import { Caller, Claim, Database, HandlerCaller } from './internal.js' */
/** @import { Settings } from './settings.js' */
/** @import { Adapter } from './types.js' */
const { limitTime } = require('./connection.js')
const { explainEnd } = require('./failure.js')
const { explain, readCommittedSQL } = require('./install.js')

// An ORM's own limit for a transaction comes this much later than the inbox's.
const marginMillis = 1000
// Rolls back a transaction whose work has succeeded.
const notWanted = new Error('the transaction is not to be committed')

/**
 * @template T
 * @implements {Database}
 */
class AdapterDatabase {
  #settings
  #adapter

  /**
   * @param {Settings<T>} settings
   * @param {Adapter<unknown>} adapter
   */
  constructor(settings, adapter) {
    this.#settings = settings
    this.#adapter = adapter
  }

  /** @type {Database['call']} */
  call(name, values, timeoutMillis = this.#settings.timeoutMillis) {
    const caller = new AdapterCaller(this.#settings, this.#adapter, undefined, [])
    return limitTime(caller.call(name, values), timeoutMillis, () => describeWait(timeoutMillis))
  }

  /**
   * @template R
   * @param {(tx: Caller) => Promise<R>} work
   * @param {{ timeoutMillis?: number, shouldCommit?: (result: R) => boolean }} [options]
   * @returns {Promise<R>}
   */
  async runOwnTransaction(work, { timeoutMillis = this.#settings.timeoutMillis, shouldCommit = () => true } = {}) {
    /** @type {R | undefined} */
    let result
    try {
      await this.#runCheckedTransaction(timeoutMillis, async (tx) => {
        await tx.query(readCommittedSQL, [])
        result = await work(tx)
        if (!shouldCommit(result)) throw notWanted
      })
    } catch (err) {
      if (err !== notWanted) throw err
    }
    return /** @type {R} */ (result)
  }

  /** @type {Database['runHandlerTransaction']} */
  runHandlerTransaction(work) {
    return this.#runCheckedTransaction(this.#settings.timeoutMillis, work)
  }

  /**
   * Resolves only if Postgres has committed all of work. It asks Postgres, since an ORM can report success after a rollback.
   * @param {number} timeoutMillis
   * @param {(tx: AdapterCaller<T>) => Promise<void>} work
   */
  async #runCheckedTransaction(timeoutMillis, work) {
    let transactionID = ''
    await this.#runTransaction(timeoutMillis, async (tx) => {
      await work(tx)
      transactionID = await tx.call('inbox_finish', []).then(String, (/** @type {unknown} */ err) => {
        throw explainEnd(err)
      })
    })
    /** @type {string | null} */
    const doubt = await this.call('inbox_check_commit', [transactionID])
    if (doubt) throw new Error(doubt)
  }

  /**
   * Rejects with the error of work, even if the adapter has dropped it. The wait for a connection has a timeout of its own.
   *
   * At the timeout, it rejects, but doesn't roll back while work runs: with some ORMs, the next write would commit by itself.
   * Instead, it has Postgres refuse the transaction's later statements.
   * @param {number} timeoutMillis
   * @param {(tx: AdapterCaller<T>) => Promise<void>} work
   */
  async #runTransaction(timeoutMillis, work) {
    /** @type {AdapterCaller<T> | undefined} */
    let running
    /** @type {Promise<void> | undefined} */
    let working
    let isAbandoned = false
    let reportBegin = () => {}
    const begun = new Promise((resolve) => { reportBegin = () => resolve(undefined) })
    const ended = this.#adapter.transact(async (handlerTx) => {
      if (isAbandoned) throw notWanted
      reportBegin()
      running = new AdapterCaller(this.#settings, this.#adapter, handlerTx, [['inbox_limit', timeoutMillis], ['inbox_open_guard']])
      working = work(running).finally(() => { running = undefined })
      await working
      if (isAbandoned) throw notWanted
    }, timeoutMillis + marginMillis).finally(() => working)
    try {
      await limitTime(Promise.race([begun, ended]), this.#settings.timeoutMillis, () => describeWait(this.#settings.timeoutMillis))
      await limitTime(ended, timeoutMillis, () => `timeout after ${timeoutMillis} ms`)
    } catch (err) {
      isAbandoned = true
      running?.abort()
      throw err
    }
    if (!working) throw new Error("the adapter's transact hasn't called its work")
  }
}

/** @param {number} timeoutMillis */
function describeWait(timeoutMillis) {
  return `no answer within ${timeoutMillis} ms: check Postgres, and the size of the pool`
}

/**
 * AdapterCaller uses one transaction, or none.
 * @template T
 * @implements {HandlerCaller}
 */
class AdapterCaller {
  #settings
  #adapter
  #handlerTx
  #opening

  /**
   * @param {Settings<T>} settings
   * @param {Adapter<unknown>} adapter
   * @param {unknown} handlerTx the ORM's transaction
   * @param {unknown[][]} opening calls that share the statement of the first one
   */
  constructor(settings, adapter, handlerTx, opening) {
    this.#settings = settings
    this.#adapter = adapter
    this.#handlerTx = handlerTx
    this.#opening = opening
  }

  /** @type {Caller['call']} */
  async call(name, values) {
    const calls = [...this.#opening.splice(0), [name, ...values.map(encodeValue)]]
    const rows = await this.query(`select ${this.#settings.qualify('inbox_call')}($1) as result`, [JSON.stringify(calls)])
    const result = Array.isArray(rows) ? rows[0]?.result : undefined
    if (typeof result !== 'string') throw new TypeError("the adapter's query must return the statement's rows, as an array of objects")
    return JSON.parse(result)
  }

  /**
   * @param {string} name
   * @param {unknown[]} values
   * @returns {Promise<Claim[]>}
   */
  async readClaims(name, values) {
    /** @type {(Omit<Claim, 'subject' | 'headers' | 'payload'> & { subject?: string, headers?: string, payload?: string })[]} */
    const rows = await this.call(name, values)
    return rows.map(({ subject = '', headers = '', payload = '', ...claim }) => (
      { ...claim, subject: Buffer.from(subject, 'base64'), headers: Buffer.from(headers, 'base64'), payload: Buffer.from(payload, 'base64') }))
  }

  /** @type {HandlerCaller['withHandlerTx']} */
  withHandlerTx(use) {
    return use(this.#handlerTx)
  }

  abort() {
    this.call('inbox_abort', []).catch(() => {}) // it always fails
  }

  /**
   * @param {string} sql
   * @param {string[]} values
   */
  async query(sql, values) {
    try {
      return await this.#adapter.query(sql, values, this.#handlerTx)
    } catch (err) {
      throw explain(err, this.#settings.inbox.schema)
    }
  }
}

/**
 * @param {unknown} value
 * @returns {unknown}
 */
function encodeValue(value) {
  if (Array.isArray(value)) return value.map(encodeValue)
  return Buffer.isBuffer(value) ? value.toString('base64') : value
}

exports.AdapterDatabase = AdapterDatabase
