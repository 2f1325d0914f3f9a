/** @import { Core } from './core/process.js' */
/** @import { Handle, Message, Postpone, Save, Verdict } from './core/types.js' */
/** @import { Attempt, Claim, Database, HandlerCaller, Item, Link, Report } from './internal.js' */
/** @import { Log } from './log.js' */
/** @import { Settings } from './settings.js' */
/** @import { Outcome } from './types.js' */
const { classifyFailure, describeError } = require('./failure.js')
const { readKey } = require('./lanes.js')
const { decodeEvent, newEvent } = require('./message.js')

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
   * The attempts that have failed, by their jobs' ids, until the core has said what becomes of them.
   * @type {Map<number, Attempt>}
   */
  #failed = new Map()
  /**
   * When a handler of this process last succeeded.
   * @type {number | undefined}
   */
  #succeededAt

  /** @param {{ settings: Settings<T>, database: Database, log: Log, core: Core }} process */
  constructor({ settings, database, log, core }) {
    this.#settings = settings
    this.#database = database
    this.#log = log
    this.#core = core
  }

  /**
   * Claims the events and calls the handler for the new ones, in one transaction.
   * @param {Link} link
   * @param {Handle} action
   * @returns {Promise<Report>}
   */
  async handle(link, action) {
    const job = action.messages[0].sequence
    /** @type {Item[]} */
    const items = action.messages.map(({ subject, headers, payload }) => ({ event: newEvent(subject, headers), payload, key: null }))
    const attempt = await measureAttempt(items, async (attempt) => {
      this.#readKeys(attempt)
      await this.#database.runHandlerTransaction(async (tx) => {
        await this.#claim(tx, link, action, items)
        await this.#callHandler(tx, attempt)
      })
    })
    return () => {
      const kind = classifyAttempt(attempt)
      if (kind === 'ok') this.#reportSuccess(attempt)
      else if (kind !== 'unlinked') this.#failed.set(job, attempt)
      this.#core.work.handled(job, kind, attempt.durationMillis)
    }
  }

  /** @param {Attempt} attempt */
  #readKeys(attempt) {
    try {
      for (const item of attempt.items) {
        const key = readKey(this.#settings.inbox, item)
        item.key = key === undefined ? null : Buffer.from(key)
      }
    } catch (err) {
      attempt.hasReachedHandler = true
      throw err
    }
  }

  /**
   * Sets the results and keys of the items, and saves the followers among them.
   * @param {HandlerCaller} tx
   * @param {Link} link
   * @param {Handle} action
   * @param {Item[]} items
   */
  async #claim(tx, link, { messages: batch, seen }, items) {
    const claims = await tx.readClaims('inbox_claim_messages', [
      ...this.#listLinkValues(link),
      batch.reduce((newest, { delivery }) => Math.max(newest, delivery), 0),
      batch.map(({ sequence }) => sequence),
      batch.map(({ storedAt }) => storedAt),
      batch.map(({ subject }) => Buffer.from(subject)),
      batch.map(({ headers }) => headers),
      items.map(({ key }) => key),
      seen,
    ])
    for (const [i, item] of items.entries()) {
      applyClaim(item, claims[i])
      if (item.result !== 'follower') continue
      if (!await tx.call('inbox_save_letter', this.#listLetterValues(link, batch[i], item.key, null))) item.result = 'repeat'
    }
  }

  /**
   * @param {HandlerCaller} tx
   * @param {Attempt} attempt
   */
  async #callHandler(tx, attempt) {
    const { inbox } = this.#settings
    const items = attempt.items.filter(({ result }) => result === 'handled')
    if (items.length === 0) return
    attempt.hasReachedHandler = true
    const events = items.map((item) => decodeEvent(inbox, item))
    await tx.withHandlerTx(async (handlerTx) => {
      if (inbox.handleBatch) return inbox.handleBatch(handlerTx, events)
      for (const event of events) await inbox.handle?.(handlerTx, event)
    })
  }

  /**
   * Returns the arguments of inbox_save_letter. Without a cause, the letter is a follower.
   * @param {Link} link
   * @param {Message} message
   * @param {Buffer | null} key
   * @param {Buffer | null} cause
   */
  #listLetterValues(link, message, key, cause) {
    return [...this.#listLinkValues(link), ...listMessageValues(message), key, message.payload, cause]
  }

  /**
   * Saves the message of an attempt that has just failed. For a failure that may pass, it does so only after the time limit.
   * @param {Link} link
   * @param {Save} save
   * @returns {Promise<Report>}
   */
  async saveDeadLetter(link, { message, reason, seen }) {
    const attempt = this.#takeFailed(message.sequence)
    const [{ event, key }] = attempt.items
    const error = describeError(attempt.error)
    const millisSinceSuccess = this.#succeededAt === undefined ? null : Math.round(performance.now() - this.#succeededAt)
    const values = [...this.#listLetterValues(link, message, key, Buffer.from(error)), seen, reason, this.#settings.timeLimitMillis, millisSinceSuccess]
    /** @type {Outcome['result']} */
    let result = 'failed'
    const mayPass = reason === 'failing' || reason === 'blocking'
    try {
      result = await this.#database.runOwnTransaction((tx) => tx.call('inbox_save_failure', values))
    } catch (err) {
      attempt.saveError = `; and ${mayPass ? "that failure can't be recorded" : "its dead letter can't be saved"}: ${describeError(err)}`
    }
    return () => {
      if (result === 'dead_letter') {
        const text = mayPass
          ? 'an event keeps failing: it is saved in dead_letters, and retried automatically. Later events with its key wait for it'
          : 'never handled: see the table dead_letters'
        this.#log.write('error', text, { event: event.id, subject: message.subject, error })
      }
      if (result === 'failed') this.#failed.set(message.sequence, attempt)
      else this.#report(result, attempt, event)
      this.#core.work.saved(message.sequence, result !== 'failed')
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
      const values = [letter, Buffer.from(describeError(attempt.error)), classifyAttempt(attempt) === 'malformed', this.#settings.timeLimitMillis > 0]
      failure = await this.#database.call('inbox_reschedule', values).then(() => undefined, (/** @type {unknown} */ err) => err)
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
    const attempt = await measureAttempt(items, (attempt) => this.#database.runHandlerTransaction(async (tx) => {
      /** @type {string | number | bigint | null} the application can choose how pg reads a bigint */
      const id = await tx.call('inbox_lock_retry', [...this.#listLinkValues(link), link.subjects])
      letter = id === null ? null : String(id)
      if (letter === null || letter === '0') return
      const [saved] = await tx.readClaims('inbox_claim_letter', [letter])
      items.push({ event: newEvent(saved.subject.toString(), saved.headers), payload: saved.payload, key: null })
      applyClaim(items[0], saved)
      await this.#callHandler(tx, attempt)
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
          verdict = await tx.call('inbox_offer', [...this.#listLinkValues(link), ...listMessageValues(message), message.payload])
          if (verdict !== 'dropped') return
          dropped++
        }
      })
      return () => this.#core.work.offered(messages[0].sequence, dropped, verdict)
    } catch (err) {
      return () => {
        this.#log.writeRarely('warn', 'waiting for Postgres', { error: describeError(err) })
        this.#core.work.offered(messages[0].sequence, 0, 'unknown')
      }
    }
  }

  /** @param {Link} link */
  #listLinkValues({ durableID, instance }) {
    return [this.#settings.inbox.name, durableID, instance]
  }

  /**
   * Returns a job's failed attempt, and forgets it.
   * @param {number} job
   */
  #takeFailed(job) {
    const attempt = /** @type {Attempt} */ (this.#failed.get(job))
    this.#failed.delete(job)
    return attempt
  }

  /** @param {number} job */
  reportSplit(job) {
    const { items, error } = this.#takeFailed(job)
    this.#log.write('info', 'a batch has failed: trying its events again, beginning with one', { events: items.length, error: describeError(error) })
  }

  /** @param {Postpone} postpone */
  reportPostponement({ job, delayMillis }) {
    const attempt = this.#takeFailed(job)
    const [{ event }] = attempt.items
    this.#log.write('warn', 'not handled yet', { event: event.id, againInMillis: delayMillis, error: describeError(attempt.error) + (attempt.saveError ?? '') })
    this.#report('failed', attempt, event)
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
    this.#log.write('error', 'a dead letter has failed again', { id: letter, event: attempt.items[0]?.event.id, error: describeError(attempt.error) })
    for (const { event } of attempt.items) this.#report('dead_letter', attempt, event)
  }

  /** @param {Attempt} attempt */
  #reportSuccess(attempt) {
    if (attempt.hasReachedHandler) this.#succeededAt = performance.now()
    for (const { result = 'repeat', event } of attempt.items) {
      if (result === 'follower') {
        this.#log.writeRarely('warn', 'a dead letter holds later events with its order key, so they are saved in dead_letters, too: they are handled after it')
      }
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
 * @param {(attempt: Attempt) => Promise<void>} run
 */
async function measureAttempt(items, run) {
  /** @type {Attempt} */
  const attempt = { items, durationMillis: 0, hasReachedHandler: false, hasFailed: false }
  const began = performance.now()
  try {
    await run(attempt)
  } catch (error) {
    attempt.hasFailed = true
    attempt.error = error
  }
  attempt.durationMillis = performance.now() - began
  return attempt
}

/** @param {Attempt} attempt */
function classifyAttempt({ hasFailed, hasReachedHandler, error }) {
  const kind = hasFailed ? classifyFailure(error) : 'ok'
  return kind === 'transient' && !hasReachedHandler ? 'unreached' : kind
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
