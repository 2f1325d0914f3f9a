/** @import { JsMsg } from '@nats-io/jetstream' */
/** @import { PoolClient } from 'pg' */
/** @import { Message } from './message.js' */
/** @import { Settings } from './settings.js' */
/** @import { Event, Outcome } from './types.js' */
import { runTransaction } from './database.js'
import { describeError, FailureStreak, isMalformed } from './failure.js'
import { explain } from './install.js'
import { formatHeaders, newMessage, parseEvent } from './message.js'

/**
 * One transaction for one or more messages. isNew says for each whether the handler got it.
 * @typedef {{ messages: Message[], isNew: boolean[], durationMillis: number, hasFailed: boolean, error?: unknown }} Attempt
 */

/**
 * Handler runs the transactions: for messages from the stream, and for dead letters.
 * @template T
 */
export class Handler {
  #settings
  #failures = new FailureStreak()
  // The most events in the next transaction.
  batchSize = 1

  /** @param {Settings<T>} settings */
  constructor(settings) {
    this.#settings = settings
  }

  /**
   * Makes one attempt at a batch. With isDone, its effects or its dead letter are committed. Otherwise try again after the delay.
   * @param {JsMsg[]} batch
   * @returns {Promise<{ isDone: boolean, delayMillis: number }>}
   */
  async handleBatch(batch) {
    const attempt = await this.#attempt(async (tx, attempt) => {
      const claim = `${this.#settings.qualify('inbox_claim_all')}($1, $2)`
      await this.#claimAndHandle(tx, attempt, claim, [this.#settings.inbox.name, batch.map(formatHeaders)])
    }, batch.map((msg) => newMessage(msg.subject, Object.fromEntries(msg.headers ?? []), msg.data)))
    this.batchSize = this.#chooseBatchSize(attempt)
    if (!attempt.hasFailed) {
      this.#reportSuccess(attempt)
      return { isDone: true, delayMillis: 0 }
    }
    if (batch.length === 1) return this.#handleFailure(batch[0], attempt)
    this.#settings.log('info', 'a batch has failed: trying its events again, beginning with one', { events: batch.length, error: describeError(attempt.error) })
    return { isDone: false, delayMillis: 0 }
  }

  /**
   * Makes one attempt at each dead letter whose column retry is true. A failure resets that column.
   * @param {AbortSignal} signal
   */
  async retryDeadLetters(signal) {
    while (!signal.aborted) {
      const { letter, attempt } = await this.#attemptOldestDeadLetter()
      if (!attempt.hasFailed && !letter) return
      if (!attempt.hasFailed) {
        this.#settings.log('info', 'handled a dead letter', { id: letter })
        this.#reportSuccess(attempt)
        continue
      }
      let failure = attempt.error
      if (letter) {
        this.#settings.log('error', 'a dead letter has failed again', { id: letter, error: describeError(attempt.error) })
        this.#reportFailure('dead_letter', attempt)
        failure = await this.#callFunction('inbox_retry_failed', [letter, Buffer.from(describeError(attempt.error))])
      }
      if (failure) return this.#settings.log('warn', "can't use the table dead_letters", { error: describeError(failure) })
    }
  }

  // Deletes a dead letter and calls the handler, in one transaction. The letter's id is empty if it hasn't read one.
  async #attemptOldestDeadLetter() {
    let letter = ''
    const attempt = await this.#attempt(async (tx, attempt) => {
      /** @type {{ letter: string, subject: string, header: Buffer, payload: Buffer }[]} */
      const [saved] = await this.#query(tx, `select letter, subject, header, payload from ${this.#settings.qualify('inbox_next_retry')}($1)`,
        [this.#settings.inbox.name])
      if (!saved) return
      letter = saved.letter
      attempt.messages = [newMessage(saved.subject, JSON.parse(saved.header.toString()) ?? {}, saved.payload)]
      await this.#claimAndHandle(tx, attempt, `${this.#settings.qualify('inbox_claim_retry')}($1)`, [letter])
    }, [])
    return { letter, attempt }
  }

  /**
   * @param {(tx: PoolClient, attempt: Attempt) => Promise<void>} work
   * @param {Message[]} messages
   */
  async #attempt(work, messages) {
    /** @type {Attempt} */
    const attempt = { messages, isNew: [], durationMillis: 0, hasFailed: false }
    const began = performance.now()
    try {
      await runTransaction(this.#settings, (tx) => work(tx, attempt))
    } catch (err) {
      attempt.hasFailed = true
      attempt.error = err
    }
    attempt.durationMillis = performance.now() - began
    return attempt
  }

  /**
   * Sets the keys of the attempt's messages, and calls the handler for the new ones.
   * @param {PoolClient} tx
   * @param {Attempt} attempt
   * @param {string} claim the call of an SQL function that returns a row for each message
   * @param {unknown[]} values
   */
  async #claimAndHandle(tx, attempt, claim, values) {
    /** @type {{ is_new: boolean, source: string, event_id: string, version: string }[]} */
    const claims = await this.#query(tx, `select is_new, source, event_id, version from ${claim}`, values)
    /** @type {Event<T>[]} */
    const newEvents = []
    for (const [i, { is_new: isNew, source, event_id: id, version }] of claims.entries()) {
      Object.assign(attempt.messages[i].event, { source, id, version })
      attempt.isNew[i] = isNew
      if (isNew) newEvents.push(parseEvent(attempt.messages[i]))
    }
    await this.#settings.callHandler(tx, newEvents)
  }

  /**
   * Returns to one event after an error, which isolates its cause. It keeps transactions well below their timeout.
   * @param {Attempt} last
   */
  #chooseBatchSize({ hasFailed, durationMillis, messages }) {
    const { timeoutMillis, batch } = this.#settings
    if (hasFailed) return 1
    if (durationMillis < timeoutMillis / 8) return Math.max(this.batchSize, Math.min(2 * messages.length, batch))
    if (durationMillis > timeoutMillis / 2) return Math.ceil(messages.length / 2)
    return this.batchSize
  }

  /**
   * Saves a dead letter if waiting won't help.
   * @param {JsMsg} msg
   * @param {Attempt} attempt
   */
  async #handleFailure(msg, attempt) {
    let error = describeError(attempt.error)
    const event = attempt.messages[0].event.id
    this.#failures.add(msg.seq, attempt.error)
    if (isMalformed(attempt.error) || this.#failures.isHopeless) {
      const failure = await this.#callFunction('inbox_dead_letter',
        [this.#settings.inbox.name, Buffer.from(msg.subject), formatHeaders(msg), Buffer.from(msg.data), Buffer.from(error)])
      if (!failure) {
        this.#settings.log('error', 'never handled: see the table dead_letters', { event, subject: msg.subject, error })
        this.#reportFailure('dead_letter', attempt)
        return { isDone: true, delayMillis: 0 }
      }
      error += `; and its dead letter can't be saved: ${describeError(failure)}`
    }
    const { delayMillis } = this.#failures
    this.#settings.log('warn', 'not handled yet', { event, againInMillis: delayMillis, error })
    this.#reportFailure('failed', attempt)
    return { isDone: false, delayMillis }
  }

  /** @param {Attempt} attempt */
  #reportSuccess({ messages, isNew, durationMillis }) {
    for (const [i, { event }] of messages.entries()) {
      this.#settings.inbox.onOutcome?.({ result: isNew[i] ? 'handled' : 'repeat', event, durationMillis })
    }
  }

  /**
   * @param {Outcome['result']} result
   * @param {Attempt} attempt
   */
  #reportFailure(result, { messages, error, durationMillis }) {
    for (const { event } of messages) this.#settings.inbox.onOutcome?.({ result, event, error, durationMillis })
  }

  /**
   * Calls one of the inbox's functions in a transaction of its own. It returns the error, or undefined.
   * @param {string} name
   * @param {unknown[]} values
   * @returns {Promise<unknown>}
   */
  async #callFunction(name, values) {
    const sql = `select ${this.#settings.qualify(name)}(${values.map((_, i) => `$${i + 1}`).join(', ')})`
    return (await this.#attempt(async (tx) => void await this.#query(tx, sql, values), [])).error
  }

  /**
   * Runs one of the inbox's own statements.
   * @template R
   * @param {PoolClient} tx
   * @param {string} sql
   * @param {unknown[]} values
   * @returns {Promise<R[]>}
   */
  async #query(tx, sql, values) {
    try {
      return (await tx.query(sql, values)).rows
    } catch (err) {
      throw explain(err, this.#settings.inbox.schema)
    }
  }
}
