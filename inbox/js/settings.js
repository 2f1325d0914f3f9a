/** @import { Inbox } from './types.js' */

const defaultTimeoutMillis = 10_000
// Applies with concurrency.
const defaultGiveUpAfterMillis = 60_000
// How many connections the lease and the check need, besides those of the handlers.
const ownConnections = 2
const natsName = /^[^\s.*>/\\]+$/
const natsFilter = /^([^\s.]+\.)*[^\s.]+$/

/**
 * Settings is a checked Inbox, with its defaults.
 * @template T
 */
class Settings {
  /** @param {Inbox<T, unknown>} inbox */
  constructor(inbox) {
    this.inbox = inbox
    this.timeoutMillis = Math.ceil(inbox.timeoutMillis || defaultTimeoutMillis)
    this.batch = inbox.batch || 1
    this.concurrency = inbox.concurrency || 1
    // The durable consumer's max_ack_pending. Without concurrency, the next batch arrives during this one. With neither
    // concurrency nor batches, it is 1, which the example inbox of 1.1.0 relies on.
    this.window = this.concurrency === 1 ? 2 * this.batch - 1 : inbox.window || this.concurrency * Math.max(2 * this.batch, 16)
    // Is 0 if there is no limit.
    this.timeLimitMillis = Math.ceil(inbox.giveUpAfterMillis || (this.concurrency === 1 ? 0 : defaultGiveUpAfterMillis))
    this.durable = inbox.durable || inbox.name
    this.subjects = inbox.subjects?.length ? inbox.subjects : [inbox.subject || '>']
    // Begins each subject of JetStream's API.
    this.apiPrefix = inbox.domain ? `$JS.${inbox.domain}.API.` : (inbox.apiPrefix || '$JS.API').replace(/\.?$/, '.')

    if (!inbox.db === !inbox.adapter) throw new TypeError('set either db or adapter')
    if (inbox.db && 'transact' in inbox.db) throw new TypeError('db is an adapter: pass it as the option adapter')
    if (inbox.adapter && (typeof inbox.adapter.transact !== 'function' || typeof inbox.adapter.query !== 'function')) {
      throw new TypeError('set adapter to an object with the functions transact and query')
    }
    if (!inbox.handle === !inbox.handleBatch) throw new TypeError('set either handle or handleBatch')
    if (inbox.subject && inbox.subjects?.length) throw new TypeError('set either subject or subjects')
    if (inbox.key && typeof inbox.key !== 'function') throw new TypeError('set key to a function that takes an event, and returns a string')
    if (inbox.domain && inbox.apiPrefix) throw new TypeError('set either domain or apiPrefix')
    if (!Array.isArray(this.subjects)) throw new TypeError('set subjects to an array, or set subject')
    if (!natsName.test(inbox.stream ?? '')) {
      throw new RangeError(`stream is ${JSON.stringify(inbox.stream)}: set a name without spaces, dots, slashes and wildcards`)
    }
    if (!natsName.test(this.durable ?? '')) {
      throw new RangeError(`the durable consumer's name is ${JSON.stringify(this.durable)}: set a name or durable without spaces, dots, slashes and wildcards`)
    }
    for (const subject of this.subjects) {
      if (!natsFilter.test(subject)) throw new RangeError(`the subject ${JSON.stringify(subject)} is invalid: set one such as events.order.*, without spaces and empty parts`)
    }
    if (inbox.from && Number.isNaN(inbox.from.getTime())) throw new RangeError('from is an invalid date')
    if (!Number.isInteger(this.batch) || this.batch < 1) throw new RangeError(`batch is ${JSON.stringify(inbox.batch)}: set a positive whole number`)
    if (!(this.timeoutMillis > 0 && this.timeoutMillis < 2 ** 31)) throw new RangeError(`timeoutMillis is ${inbox.timeoutMillis}: set a number such as 10_000`)
    if (!(Number.isSafeInteger(this.timeLimitMillis) && this.timeLimitMillis >= 0)) {
      throw new RangeError(`giveUpAfterMillis is ${inbox.giveUpAfterMillis}: set a number such as 300_000`)
    }
    if (this.concurrency !== 1) this.#checkConcurrency()
  }

  #checkConcurrency() {
    const { concurrency, window } = this
    if (!Number.isInteger(concurrency) || concurrency < 1) throw new RangeError(`concurrency is ${JSON.stringify(concurrency)}: set a positive whole number`)
    if (!Number.isInteger(window) || window < concurrency) {
      throw new RangeError(`window is ${JSON.stringify(window)}: set a whole number of at least the concurrency of ${concurrency}`)
    }
    const max = this.inbox.db?.options.max ?? Infinity // the size of an ORM's pool is unknown
    if (max < concurrency + ownConnections) {
      throw new RangeError(`the pool has ${max} connections, and a concurrency of ${concurrency} needs ${concurrency + ownConnections}: raise its option max`)
    }
  }

  /**
   * Returns the name by which SQL calls one of the inbox's functions.
   * @param {string} name
   */
  qualify(name) {
    return this.inbox.schema ? `"${this.inbox.schema.replaceAll('"', '""')}".${name}` : name
  }
}

exports.Settings = Settings
