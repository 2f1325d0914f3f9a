/** @import { Msg, Subscription } from '@nats-io/transport-node' */
/** @import { StreamAPI } from './api.js' */
/** @import { Core } from './core/process.js' */
/** @import { Pull } from './core/types.js' */
/** @import { Info, Report } from './internal.js' */
/** @import { Lanes } from './lanes.js' */
/** @import { Log } from './log.js' */
const { toState } = require('./api.js')
const { limitTime } = require('./connection.js')
const { describeError } = require('./failure.js')
const { toMessage } = require('./message.js')

// Limits the wait for the last messages of a pull. Later ones come again after ack_wait.
const drainTimeoutMillis = 1_000
// The status with which NATS ends a pull whose time is up.
const statusExpired = 408

/**
 * Puller has the subscription of the current turn.
 * @template T
 */
class Puller {
  #api
  #log
  #core
  #lanes
  #enqueue
  /** @type {Subscription | undefined} */
  #subscription

  /**
   * @param {{ api: StreamAPI, log: Log, core: Core, lanes: Lanes<T> | undefined }} process has lanes only with concurrency
   * @param {(report: Report) => void} enqueue passes a report to the process's loop
   */
  constructor({ api, log, core, lanes }, enqueue) {
    this.#lanes = lanes
    this.#api = api
    this.#log = log
    this.#core = core
    this.#enqueue = enqueue
  }

  /**
   * Subscribes, if this is the turn's first pull, and asks for messages.
   * @param {Pull} pull
   */
  pull(pull) {
    try {
      this.#subscription ??= this.#subscribe()
      this.#api.pull(this.#subscription, pull)
    } catch (err) { // the core ends the turn when no answer comes
      this.#log.writeRarely('warn', 'waiting for NATS', { error: describeError(err) })
    }
  }

  #subscribe() {
    const subscription = this.#api.subscribe((msg) => {
      if (subscription === this.#subscription) this.#enqueue(() => this.#receive(msg))
    })
    return subscription
  }

  /** @param {Msg} msg */
  #receive(msg) {
    const { turns } = this.#core
    if (msg.reply) {
      const message = toMessage(msg)
      if (!message) {
        this.#log.writeRarely('warn', "ignoring a message that isn't from JetStream", { reply: msg.reply })
        return
      }
      this.#lanes?.assign(message)
      turns.received(message)
    } else if (msg.headers?.code === statusExpired) {
      turns.pullExpired()
    } else {
      this.#log.writeRarely('warn', 'NATS has ended a pull', { status: `${msg.headers?.code} ${msg.headers?.description}` })
      turns.pullRefused()
    }
  }

  /** @returns {Promise<Report>} */
  async end() {
    // This fails only if the connection is lost.
    if (this.#subscription) await limitTime(this.#subscription.drain(), drainTimeoutMillis, () => 'timeout').catch(() => {})
    this.#subscription = undefined
    return () => this.#core.turns.drained()
  }

  /** @returns {Promise<Report>} */
  async inspect() {
    /** @type {Info | null} */
    const info = JSON.parse(await this.#api.readDurable().catch(() => 'null')) // the next check logs the cause of a failure
    return () => this.#core.turns.inspected(info ? toState(info) : undefined)
  }

  /**
   * @param {{ first: number, last: number }} range
   * @returns {Promise<Report>}
   */
  async ackRemoved({ first, last }) {
    try {
      await this.#api.ackRemoved(first, last)
      return () => {}
    } catch (err) {
      return () => this.#log.writeRarely('warn', "events wait for an unacknowledged message, and the check whether the stream has removed it has failed", { error: describeError(err) })
    }
  }
}

exports.Puller = Puller
