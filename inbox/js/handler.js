/** @import { JsMsg } from '@nats-io/jetstream' */
/** @import { PoolClient } from 'pg' */
/** @import { Message } from './message.js' */
/** @import { Settings } from './settings.js' */
/** @import { Event, Outcome } from './types.js' */
import pg from 'pg'
import { describeError, FailureStreak, isMalformed } from './failure.js'
import { formatHeaders, newMessage, parseEvent } from './message.js'
import { query, runTransaction } from './transaction.js'

/**
 * One transaction for one or more messages. isNew says for each whether the handler got it.
 * @typedef {{ messages: Message[], isNew: boolean[], durationMillis: number, hasFailed: boolean, error?: unknown }} Attempt
 */

/**
 * The row that inbox_claim_all or inbox_claim_retry returns for a message.
 * @typedef {{ is_new: boolean, source: string, event_id: string, version: string }} Claim
 */

const selectClaims = 'select is_new, source, event_id, version from '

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
    const messages = batch.map((msg) => newMessage(msg.subject, Object.fromEntries(msg.headers ?? []), msg.data))
    const headers = `{${batch.map((msg) => `\\\\x${formatHeaders(msg).toString('hex')}`).join()}}` // a bytea[] as text
    const claim = `${this.#settings.qualify('inbox_claim_all')}(${pg.escapeLiteral(this.#settings.inbox.name)}, ${pg.escapeLiteral(headers)})`
    const attempt = await this.#attempt((tx, attempt, claims) => this.#handleClaimed(tx, attempt, claims), messages, selectClaims + claim)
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
      const [saved] = await query(this.#settings, tx, `select letter, subject, header, payload from ${this.#settings.qualify('inbox_next_retry')}($1)`,
        [this.#settings.inbox.name])
      if (!saved) return
      letter = saved.letter
      attempt.messages = [newMessage(saved.subject, JSON.parse(saved.header.toString()) ?? {}, saved.payload)]
      await this.#handleClaimed(tx, attempt, await query(this.#settings, tx, `${selectClaims}${this.#settings.qualify('inbox_claim_retry')}($1)`, [letter]))
    }, [])
    return { letter, attempt }
  }

  /**
   * @param {(tx: PoolClient, attempt: Attempt, claims: Claim[]) => Promise<void>} work
   * @param {Message[]} messages
   * @param {string} [claimSQL] is sent with the begin, and returns the claims for work
   */
  async #attempt(work, messages, claimSQL) {
    /** @type {Attempt} */
    const attempt = { messages, isNew: [], durationMillis: 0, hasFailed: false }
    const began = performance.now()
    try {
      await runTransaction(this.#settings, (tx, /** @type {Claim[]} */ claims) => work(tx, attempt, claims), claimSQL)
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
   * @param {Claim[]} claims
   */
  async #handleClaimed(tx, attempt, claims) {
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
    return (await this.#attempt(async (tx) => void await query(this.#settings, tx, sql, values), [])).error
  }
}
