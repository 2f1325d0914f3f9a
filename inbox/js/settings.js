/** @import { PoolClient } from 'pg' */
/** @import { Event, Inbox, Logger } from './types.js' */
import { transactionEnded } from './failure.js'

const defaultTimeoutMillis = 10_000

/**
 * Settings is a checked Inbox, with its defaults.
 * @template T
 */
export class Settings {
  /** @param {Inbox<T>} inbox */
  constructor(inbox) {
    this.inbox = inbox
    this.timeoutMillis = Math.ceil(inbox.timeoutMillis || defaultTimeoutMillis)
    this.batch = inbox.batch || 1
    if (!inbox.db) throw new TypeError('set db')
    if (!inbox.handle === !inbox.handleBatch) throw new TypeError('set either handle or handleBatch')
    if (!Number.isInteger(this.batch) || this.batch < 1) throw new RangeError(`batch is ${JSON.stringify(inbox.batch)}: set a positive whole number`)
    if (!(this.timeoutMillis > 0 && this.timeoutMillis < 2 ** 31)) throw new RangeError(`timeoutMillis is ${inbox.timeoutMillis}: set a number such as 10_000`)
  }

  /**
   * @param {keyof Logger} level
   * @param {string} message
   * @param {Record<string, unknown>} [fields]
   */
  log(level, message, fields) {
    const logger = this.inbox.logger ?? console
    logger[level](message, { consumer: this.inbox.name, ...fields })
  }

  /**
   * Returns the name by which SQL calls one of the inbox's functions.
   * @param {string} name
   */
  qualify(name) {
    return this.inbox.schema ? `"${this.inbox.schema.replaceAll('"', '""')}".${name}` : name
  }

  /**
   * @param {PoolClient} tx
   * @param {Event<T>[]} events
   */
  async callHandler(tx, events) {
    if (this.inbox.handleBatch && events.length > 0) return this.inbox.handleBatch(tx, events)
    for (const event of events) {
      await this.inbox.handle?.(tx, event)
      // The next event would be handled outside a transaction.
      if (tx.getTransactionStatus() === 'I') throw new Error(transactionEnded)
    }
  }
}
