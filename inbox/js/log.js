/** @import { Cause } from './core/types.js' */
/** @import { Logger } from './types.js' */

// How often a record about a lasting wait is repeated.
const repeatIntervalMillis = 30_000

/** @type {Record<Cause, [keyof Logger, string]>} */
const explanations = {
  'other-holder': ['info', 'waiting for an older message, which is still on its way or was delivered to another process'],
  'other-reader': ['warn', "events wait, since another client pulls from this durable consumer: stop that client, or give it a durable consumer of its own"],
  'others-subject': ['info', 'leaving the next event to a process that has its subject'],
  'unwanted-subject': ['warn', "events wait, since no running process has the next one's subject. Unless you start one, that subject is taken out of the filter in about 30 s"],
  'silence': ['warn', "waiting for NATS, which hasn't answered a pull"],
  'full-window': ['warn', 'all events wait, since failing ones and those behind them fill the window'],
  'lost-acks': ['warn', 'a message keeps coming after its ack: check that the NATS user may publish to $JS.ACK.>'],
}

// Log adds the consumer's name to each record.
class Log {
  #logger
  #consumer
  /** @type {Map<string, number>} */
  #loggedAt = new Map()

  /**
   * @param {Logger} logger
   * @param {string} consumer
   */
  constructor(logger, consumer) {
    this.#logger = logger
    this.#consumer = consumer
  }

  /**
   * @param {keyof Logger} level
   * @param {string} message
   * @param {Record<string, unknown>} [fields]
   */
  write(level, message, fields) {
    this.#logger[level](message, { consumer: this.#consumer, ...fields })
  }

  /**
   * Writes a record, unless the same one was written lately.
   * @param {keyof Logger} level
   * @param {string} message
   * @param {Record<string, string>} [fields]
   */
  writeRarely(level, message, fields) {
    const now = performance.now()
    for (const [record, at] of this.#loggedAt) {
      if (now - at >= repeatIntervalMillis) this.#loggedAt.delete(record)
    }
    const record = message + JSON.stringify(fields)
    if (this.#loggedAt.has(record)) return
    this.#loggedAt.set(record, now)
    this.write(level, message, fields)
  }

  /** @param {{ cause: Cause, subject?: string }} wait */
  explainWait({ cause, subject }) {
    this.writeRarely(...explanations[cause], subject ? { subject } : undefined)
  }
}

exports.Log = Log
