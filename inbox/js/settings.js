/** @import { Inbox } from './types.js' */

const defaultTimeoutMillis = 10_000
const natsName = /^[^\s.*>/\\]+$/
const natsFilter = /^([^\s.]+\.)*[^\s.]+$/

/**
 * Settings is a checked Inbox, with its defaults.
 * @template T
 */
class Settings {
  /** @param {Inbox<T>} inbox */
  constructor(inbox) {
    this.inbox = inbox
    this.timeoutMillis = Math.ceil(inbox.timeoutMillis || defaultTimeoutMillis)
    this.batch = inbox.batch || 1
    this.durable = inbox.durable || inbox.name
    this.subjects = inbox.subjects?.length ? inbox.subjects : [inbox.subject || '>']
    // Begins each subject of JetStream's API.
    this.apiPrefix = inbox.domain ? `$JS.${inbox.domain}.API.` : (inbox.apiPrefix || '$JS.API').replace(/\.?$/, '.')

    if (!inbox.db) throw new TypeError('set db')
    if (!inbox.handle === !inbox.handleBatch) throw new TypeError('set either handle or handleBatch')
    if (inbox.subject && inbox.subjects?.length) throw new TypeError('set either subject or subjects')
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
