/** @import { PoolClient } from 'pg' */
/** @import { Core } from './core/process.js' */
/** @import { Message, Verdict } from './core/types.js' */
/** @import { Attempt, Claim, Item, Link, Report } from './internal.js' */
/** @import { Log } from './log.js' */
/** @import { Settings } from './settings.js' */
/** @import { Database } from './transaction.js' */
/** @import { Event, Outcome } from './types.js' */
const { classifyFailure, describeError, Malformed } = require('./failure.js')
const { guardTransaction } = require('./guard.js')
const { newEvent } = require('./message.js')

const textDecoder = new TextDecoder()

/**
 * Handler runs the transactions: for messages from the stream, and for dead letters. Each returns the report of its result.
 * @template T
 */
class Handler {
  #settings
  #database
  #log
  #core
  /**
   * The last attempt that has failed.
   * @type {Attempt}
   */
  #failed = { items: [], durationMillis: 0, hasFailed: true }
  // Why the dead letter of that attempt can't be saved, or an empty string.
  #saveError = ''

  /** @param {{ settings: Settings<T>, database: Database<T>, log: Log, core: Core }} process */
  constructor({ settings, database, log, core }) {
    this.#settings = settings
    this.#database = database
    this.#log = log
    this.#core = core
  }

  /**
   * Claims the events and calls the handler for the new ones, in one transaction.
   * @param {Link} link
   * @param {Message[]} batch
   * @returns {Promise<Report>}
   */
  async handle(link, batch) {
    /** @type {Item[]} */
    const items = batch.map(({ subject, headers, payload }) => ({ event: newEvent(subject, headers), payload, key: null }))
    const attempt = await measureAttempt(items, async () => {
      this.#readKeys(items)
      await this.#database.runHandlerTransaction(async (tx) => {
        await this.#claim(tx, link, batch, items)
        await this.#callHandler(tx, items)
      })
    })
    return () => {
      if (attempt.hasFailed) {
        this.#failed = attempt
        this.#saveError = ''
      } else {
        this.#reportSuccess(attempt)
      }
      this.#core.work.handled(attempt.hasFailed ? classifyFailure(attempt.error) : 'ok', attempt.durationMillis)
    }
  }

  /** @param {Item[]} items */
  #readKeys(items) {
    const { key } = this.#settings.inbox
    if (!key) return
    for (const item of items) item.key = Buffer.from(String(key(this.#decode(item)) ?? ''))
  }

  /**
   * Sets the results and keys of the items, and saves the followers among them.
   * @param {PoolClient} tx
   * @param {Link} link
   * @param {Message[]} batch
   * @param {Item[]} items
   */
  async #claim(tx, link, batch, items) {
    /** @type {Claim[]} */
    const claims = await this.#database.readRows(tx, 'inbox_claim_messages', [
      ...this.#listLinkValues(link),
      batch.reduce((newest, { delivery }) => Math.max(newest, delivery), 0),
      batch.map(({ sequence }) => sequence),
      batch.map(({ storedAt }) => storedAt),
      batch.map(({ subject }) => Buffer.from(subject)),
      batch.map(({ headers }) => headers),
      items.map(({ key }) => key),
    ])
    for (const [i, item] of items.entries()) {
      applyClaim(item, claims[i])
      if (item.result === 'follower' && !await this.#saveLetter(tx, link, batch[i], item.key, null)) item.result = 'repeat'
    }
  }

  /**
   * @param {PoolClient} client
   * @param {Item[]} items
   */
  async #callHandler(client, items) {
    const { inbox } = this.#settings
    const events = items.filter(({ result }) => result === 'handled').map((item) => this.#decode(item))
    if (events.length === 0) return
    await guardTransaction(client, async (tx) => {
      if (inbox.handleBatch) return inbox.handleBatch(tx, events)
      for (const event of events) await inbox.handle?.(tx, event)
    })
  }

  /**
   * @param {Item} item
   * @returns {Event<T>}
   */
  #decode({ event, payload }) {
    const { decode } = this.#settings.inbox
    try {
      return { ...event, data: decode ? decode(payload, event) : JSON.parse(textDecoder.decode(payload)) }
    } catch (err) {
      throw new Malformed(describeError(err))
    }
  }

  /**
   * Saves a message in dead_letters, and reports whether its event was new. Without a cause, it is a follower.
   * @param {PoolClient} tx
   * @param {Link} link
   * @param {Message} message
   * @param {Buffer | null} key
   * @param {Buffer | null} cause
   * @returns {Promise<boolean>}
   */
  #saveLetter(tx, link, message, key, cause) {
    return this.#database.call(tx, 'inbox_save_letter', [...this.#listLinkValues(link), ...listMessageValues(message), key, message.payload, cause])
  }

  /**
   * Saves the message of the attempt that has just failed.
   * @param {Link} link
   * @param {Message} message
   * @returns {Promise<Report>}
   */
  async saveDeadLetter(link, message) {
    const attempt = this.#failed
    const [{ event, key }] = attempt.items
    const error = describeError(attempt.error)
    try {
      const isNew = await this.#database.runOwnTransaction((tx) => this.#saveLetter(tx, link, message, key, Buffer.from(error)))
      return () => {
        if (isNew) this.#log.write('error', 'never handled: see the table dead_letters', { event: event.id, subject: message.subject, error })
        this.#report(isNew ? 'dead_letter' : 'repeat', attempt, event)
        this.#core.work.saved(true)
      }
    } catch (err) {
      return () => {
        this.#saveError = `; and its dead letter can't be saved: ${describeError(err)}`
        this.#core.work.saved(false)
      }
    }
  }

  /**
   * Makes one attempt at the oldest dead letter whose column retry is true. A failure resets that column.
   * @param {Link} link
   * @returns {Promise<Report>}
   */
  async retryDeadLetter(link) {
    const { letter, attempt } = await this.#attemptDeadLetter(link)
    const isAttempted = letter !== null && letter !== '0'
    let failure = attempt.error
    if (isAttempted && attempt.hasFailed) {
      failure = await this.#database.callAlone('inbox_retry_failed', [letter, Buffer.from(describeError(attempt.error))])
        .then(() => undefined, (/** @type {unknown} */ err) => err)
    }
    return () => {
      if (isAttempted) this.#reportRetry(letter, attempt)
      if (failure && classifyFailure(failure) !== 'unlinked') this.#log.writeRarely('warn', "can't use the table dead_letters", { error: describeError(failure) })
      this.#core.work.retried(letter !== null && !failure)
    }
  }

  /**
   * Deletes a dead letter and calls the handler, in one transaction. letter is the result of inbox_lock_retry.
   * @param {Link} link
   */
  async #attemptDeadLetter(link) {
    let letter = /** @type {string | null} */ (null)
    /** @type {Item[]} */
    const items = []
    const attempt = await measureAttempt(items, () => this.#database.runHandlerTransaction(async (tx) => {
      /** @type {string | number | bigint | null} the application can choose how pg reads a bigint */
      const id = await this.#database.call(tx, 'inbox_lock_retry', [...this.#listLinkValues(link), link.subjects])
      letter = id === null ? null : String(id)
      if (letter === null || letter === '0') return
      /** @type {(Claim & { subject: Buffer, headers: Buffer, payload: Buffer })[]} */
      const [saved] = await this.#database.readRows(tx, 'inbox_claim_letter', [letter])
      items.push({ event: newEvent(saved.subject.toString(), saved.headers), payload: saved.payload, key: null })
      applyClaim(items[0], saved)
      await this.#callHandler(tx, items)
    }))
    return { letter, attempt }
  }

  /**
   * Asks the database about messages of other subjects, up to the first that isn't dropped.
   * @param {Link} link
   * @param {Message[]} messages
   * @returns {Promise<Report>}
   */
  async offer(link, messages) {
    let dropped = 0
    /** @type {Verdict} */
    let verdict = 'unknown'
    try {
      await this.#database.runOwnTransaction(async (tx) => {
        for (const message of messages) {
          verdict = await this.#database.call(tx, 'inbox_offer', [...this.#listLinkValues(link), ...listMessageValues(message), message.payload])
          if (verdict !== 'dropped') return
          dropped++
        }
      })
      return () => this.#core.work.offered(dropped, verdict)
    } catch (err) {
      return () => {
        this.#log.writeRarely('warn', 'waiting for Postgres', { error: describeError(err) })
        this.#core.work.offered(0, 'unknown')
      }
    }
  }

  /** @param {Link} link */
  #listLinkValues({ durableID, instance }) {
    return [this.#settings.inbox.name, durableID, instance]
  }

  reportSplit() {
    const { items, error } = this.#failed
    this.#log.write('info', 'a batch has failed: trying its events again, beginning with one', { events: items.length, error: describeError(error) })
  }

  /** @param {number} delayMillis */
  reportPostponement(delayMillis) {
    const [{ event }] = this.#failed.items
    this.#log.write('warn', 'not handled yet', { event: event.id, againInMillis: delayMillis, error: describeError(this.#failed.error) + this.#saveError })
    this.#report('failed', this.#failed, event)
  }

  /**
   * @param {string} letter
   * @param {Attempt} attempt
   */
  #reportRetry(letter, attempt) {
    if (!attempt.hasFailed) {
      this.#log.write('info', 'handled a dead letter', { id: letter })
      this.#reportSuccess(attempt)
      return
    }
    this.#log.write('error', 'a dead letter has failed again', { id: letter, error: describeError(attempt.error) })
    for (const { event } of attempt.items) this.#report('dead_letter', attempt, event)
  }

  /** @param {Attempt} attempt */
  #reportSuccess(attempt) {
    for (const { result = 'repeat', event } of attempt.items) {
      if (result === 'follower') this.#log.writeRarely('warn', 'a dead letter holds later events with its order key, so they are saved in dead_letters, too: retry or delete it to release them')
      this.#report(result, attempt, event)
    }
  }

  /**
   * @param {Outcome['result']} result
   * @param {Attempt} attempt
   * @param {Outcome['event']} event
   */
  #report(result, { error, durationMillis }, event) {
    const hasError = result === 'failed' || result === 'dead_letter'
    this.#settings.inbox.onOutcome?.({ result, event, durationMillis, ...hasError && { error } })
  }
}

/**
 * @param {Item[]} items
 * @param {() => Promise<void>} run
 * @returns {Promise<Attempt>}
 */
async function measureAttempt(items, run) {
  const began = performance.now()
  try {
    await run()
    return { items, durationMillis: performance.now() - began, hasFailed: false }
  } catch (error) {
    return { items, durationMillis: performance.now() - began, hasFailed: true, error }
  }
}

/**
 * @param {Item} item
 * @param {Claim} claim
 */
function applyClaim(item, { result, source, event_id: id, version }) {
  item.result = result
  Object.assign(item.event, { source, id, version })
}

/**
 * Returns the values that inbox_save_letter and inbox_offer both take for a message.
 * @param {Message} message
 */
function listMessageValues({ delivery, sequence, storedAt, subject, headers }) {
  return [delivery, sequence, storedAt, Buffer.from(subject), headers]
}

exports.Handler = Handler
