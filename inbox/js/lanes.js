/** @import { Message } from './core/types.js' */
/** @import { Log } from './log.js' */
/** @import { Inbox, Outcome } from './types.js' */
const { decodeEvent, findRowID, newEvent } = require('./message.js')

/**
 * Lanes sets the keys and rows of messages. The SQL function inbox_order_key gives a dead letter the same key.
 * @template T
 */
class Lanes {
  #inbox
  #log
  #hasWarned = false

  /**
   * @param {Inbox<T, unknown>} inbox
   * @param {Log} log
   */
  constructor(inbox, log) {
    this.#inbox = inbox
    this.#log = log
  }

  /** @param {Message} message */
  assign(message) {
    const event = newEvent(message.subject, message.headers)
    const id = findRowID(event)
    message.row = `${event.source}\n${id}`
    message.key = this.#readUsersKey(event, message.payload) ?? readDefaultKey(event)
    if (message.key === '' && !this.#hasWarned) {
      this.#hasWarned = true
      this.#log.write('warn', 'an event has no order key. Such events run one at a time, and later ones pass one that keeps failing: set key, ' +
        "or give events an aggregate id and don't use OUTBOX_HEADERS=minimal", { event: id })
    }
  }

  /**
   * @param {Outcome['event']} event
   * @param {Buffer} payload
   */
  #readUsersKey(event, payload) {
    try {
      return readKey(this.#inbox, { event, payload })
    } catch { // it throws again in the attempt, which reports that
      return undefined
    }
  }
}

/**
 * Returns the result of the option key, or undefined without that option.
 * @template T
 * @param {Inbox<T, unknown>} inbox
 * @param {{ event: Outcome['event'], payload: Buffer }} item
 */
function readKey(inbox, item) {
  const { key } = inbox
  return key && String(key(decodeEvent(inbox, item)) ?? '')
}

/** @param {Outcome['event']} event */
function readDefaultKey({ header }) {
  const parts = ['ce-source', 'ce-aggregatetype', 'ce-subject'].map((name) => header[name]?.[0] ?? '')
  return parts[2] === '' ? '' : parts.join('\n')
}

exports.Lanes = Lanes
exports.readKey = readKey
