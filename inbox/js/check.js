// This file carries out the steps of the SQL function inbox_plan. ../sql/plan.sql describes them.
/** @import { StreamAPI } from './api.js' */
/** @import { Check } from './core/types.js' */
/** @import { Caller, Database, Info, Ready, Step } from './internal.js' */
/** @import { Log } from './log.js' */
/** @import { Settings } from './settings.js' */
const { consumerNotFound, nanosPerMilli, NatsError, requestTimeoutMillis } = require('./api.js')
const { describeError, FatalError } = require('./failure.js')
const { checkSQL } = require('./install.js')

// More than any check needs, unless somebody else keeps changing the durable consumer.
const maxSteps = 20
// Limits the transaction of a step, which can have two requests to NATS.
const stepTimeoutMillis = 2 * requestTimeoutMillis + 1000
// Follows a step "report" that has failed, since each such step can delay a turn.
const reportPauseMillis = 60_000

// HaltError says why no event may be handled until an operator decides.
class HaltError extends Error {}

// ContestError says that a process of another database may be pulling. Its message is empty until that is worth a log record.
class ContestError extends Error {}

/**
 * Planner is the state of one check.
 * @template T
 */
class Planner {
  #settings
  #database
  #api
  #log
  #health
  // The JSON of inbox_plan's argument, without its closing brace and the infos.
  #request
  // The JSON of the two infos.
  #info = 'null'
  #streamInfo = ''

  /**
   * @param {{ settings: Settings<T>, database: Database, api: StreamAPI, log: Log, id: string, health: { nextAt: number } }} process
   * @param {Check} check
   */
  constructor({ settings, database, api, log, id, health }, { isStart, drop, held }) {
    this.#settings = settings
    this.#database = database
    this.#api = api
    this.#log = log
    this.#health = health
    const { name, stream, from } = settings.inbox
    const limits = { ack_wait: (settings.timeoutMillis + 1000) * nanosPerMilli, max_ack_pending: settings.window }
    const request = { consumer: name, stream, durable: settings.durable, process: id, subjects: settings.subjects, from, limits, is_start: isStart, drop, held }
    this.#request = JSON.stringify(request).slice(0, -1)
  }

  /**
   * Returns the step "ready", and the info that it was based on.
   * @returns {Promise<{ ready: Ready, info: Info }>}
   */
  async follow() {
    await checkSQL(this.#database, this.#settings.inbox.schema)
    this.#info = await this.#api.readDurable()
    let step = await this.#database.runOwnTransaction((tx) => this.#readStep(tx), { shouldCommit: ({ step }) => step === 'ready' })
    for (let taken = 0; step.step !== 'ready'; taken++) {
      if (taken === maxSteps) throw new NatsError("the durable consumer's config doesn't stay as the library writes it: check what else changes it")
      step = await this.#database.runOwnTransaction((tx) => this.#takeLockedStep(tx), { timeoutMillis: stepTimeoutMillis })
      if (step.step === 'stop') throw new HaltError(step.reason)
      if (step.step === 'wait') throw new ContestError(step.reason)
      if (step.notice && step.step !== 'ready') this.#log.write('warn', step.notice)
    }
    return { ready: step, info: JSON.parse(this.#info) }
  }

  /**
   * @param {Caller} tx
   * @returns {Promise<Step>}
   */
  async #readStep(tx) {
    const streamInfo = this.#streamInfo && `, "stream_info": ${this.#streamInfo}`
    const skipsReport = performance.now() < this.#health.nextAt
    /** @type {string} */
    const step = await tx.call('inbox_plan', [`${this.#request}, "skips_report": ${skipsReport}, "info": ${this.#info}${streamInfo}}`])
    return JSON.parse(step)
  }

  /** @param {Caller} tx */
  async #takeLockedStep(tx) {
    await tx.call('inbox_lock_durable', [this.#settings.inbox.stream, this.#settings.durable])
    this.#info = await this.#api.readDurable()
    const step = await this.#readStep(tx)
    if (step.step === 'missing') throw new NatsError('consumer not found', { code: consumerNotFound })
    if (step.step === 'fail') throw new FatalError(step.reason)
    if (step.step === 'read_stream') this.#streamInfo = await this.#readStream()
    if (step.step === 'report') {
      await this.#api.request(step.api, step.body).catch((/** @type {unknown} */ err) => {
        this.#health.nextAt = performance.now() + reportPauseMillis
        this.#log.write('warn', "can't write the number of dead letters to the durable consumer's metadata", { error: describeError(err) })
      })
    }
    if (step.step === 'request') {
      await this.#api.request(step.api, step.body).catch((/** @type {unknown} */ err) => {
        throw step.remedy && isDenied(err) ? new HaltError(`${describeError(err)}: ${step.remedy}`) : err
      })
    }
    return step
  }

  // Returns the stream's info. If NATS denies that, it returns an object with the error, since the plan can do without.
  async #readStream() {
    return this.#api.request(`STREAM.INFO.${this.#settings.inbox.stream}`).catch((/** @type {unknown} */ err) => {
      if (isDenied(err)) return JSON.stringify({ error: describeError(err) })
      throw err
    })
  }
}

/** @param {unknown} err */
function isDenied(err) {
  return describeError(err).includes('PermissionViolationError')
}

exports.ContestError = ContestError
exports.HaltError = HaltError
exports.Planner = Planner
