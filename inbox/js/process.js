/** @import { NatsConnection } from '@nats-io/transport-node' */
/** @import { Pool } from 'pg' */
/** @import { Action, Check } from './core/types.js' */
/** @import { Database, Info, Link, Ready, Report } from './internal.js' */
/** @import { Settings } from './settings.js' */
const { randomUUID } = require('node:crypto')
const { nanosPerMilli, NatsError, noLeader, StreamAPI, toState } = require('./api.js')
const { ContestError, HaltError, Planner } = require('./check.js')
const { Core } = require('./core/process.js')
const { describeError, FatalError } = require('./failure.js')
const { Handler } = require('./handle.js')
const { isUninstalled } = require('./install.js')
const { Lanes } = require('./lanes.js')
const { Log } = require('./log.js')
const { PoolDatabase } = require('./pool.js')
const { AdapterDatabase } = require('./adapter.js')
const { Puller } = require('./pull.js')

// Limits the waits for NATS and for Postgres at a stop. They only help another process to take over sooner.
const leaveTimeoutMillis = 1_000
// These limit the messages that are on their way. By default, NATS disconnects a client when 64 MiB wait for it.
const maxPullMessages = 32
const maxPullBytes = 32 * 2 ** 20

/**
 * Process is the state of one call of consume. It carries out the core's actions, and reports their results.
 *
 * Each action that waits for a server runs as a task of its own. Only the loop calls the core.
 * @template T
 */
class Process {
  // The name under which this process holds the lease, and announces its subjects.
  id = randomUUID()
  // Has the earliest time for the step "report" of a check.
  health = { nextAt: 0 }
  #nc
  #signal
  #handler
  #puller
  /** @type {Link} */
  #link = { durableID: '', instance: '', subjects: [], leaseKey: '' }
  /** @type {Report[]} */
  #reports = []
  /** @type {Set<Promise<void>>} */
  #tasks = new Set()
  // Ends the loop's current wait.
  #wake = () => {}
  /**
   * Why the last check has failed.
   * @type {unknown}
   */
  #checkError
  /**
   * The reason with which consume rejects.
   * @type {Error | undefined}
   */
  #error

  /**
   * @param {NatsConnection} nc
   * @param {Settings<T>} settings
   * @param {AbortSignal} signal
   */
  constructor(nc, settings, signal) {
    this.#nc = nc
    this.#signal = signal
    this.settings = settings
    this.log = new Log(settings.inbox.logger ?? console, settings.inbox.name)
    this.api = new StreamAPI(nc, settings.apiPrefix, settings.inbox.stream, settings.durable)
    const { adapter, db } = settings.inbox
    /** @type {Database} */
    this.database = adapter ? new AdapterDatabase(settings, adapter) : new PoolDatabase(settings, /** @type {Pool} */ (db))
    this.core = new Core(settings)
    this.#handler = new Handler({ settings, database: this.database, log: this.log, core: this.core })
    const lanes = settings.concurrency > 1 ? new Lanes(settings.inbox, this.log) : undefined
    this.#puller = new Puller({ api: this.api, log: this.log, core: this.core, lanes }, (report) => this.#enqueue(report))
  }

  async run() {
    const stop = () => this.#enqueue(() => this.core.stop())
    const ended = new AbortController()
    void this.#watchConnection(ended.signal)
    if (this.#signal.aborted) this.core.stop()
    this.#signal.addEventListener('abort', stop)
    try {
      await this.#loop()
    } finally {
      this.#signal.removeEventListener('abort', stop)
      ended.abort()
      await this.#puller.end() // the loop has done that, unless the logger or onOutcome has thrown
      await Promise.allSettled(this.#tasks)
      await this.#leave()
    }
    if (this.#error) throw this.#error
  }

  async #loop() {
    const began = performance.now()
    for (;;) {
      const { actions, wakeAt } = this.core.decide()
      for (const action of actions) this.#perform(action)
      if (this.core.isDone) return
      if (this.#reports.length === 0) await this.#awaitReport(began + wakeAt - performance.now())
      this.core.now = performance.now() - began
      for (const report of this.#reports.splice(0)) report()
    }
  }

  /** @param {number} timeoutMillis */
  async #awaitReport(timeoutMillis) {
    /** @type {NodeJS.Timeout | undefined} */
    let timer
    await new Promise((resolve) => {
      this.#wake = () => resolve(undefined)
      // If other code has blocked the event loop, an immediate lets the messages that have arrived meanwhile come first.
      if (timeoutMillis < Infinity) timer = setTimeout(setImmediate, Math.max(Math.ceil(timeoutMillis), 1), this.#wake)
    })
    clearTimeout(timer)
  }

  /** @param {Report} report */
  #enqueue(report) {
    this.#reports.push(report)
    this.#wake()
  }

  /**
   * Has the loop call the report that a task returns.
   * @param {Promise<Report>} task
   */
  #begin(task) {
    const done = task.catch((/** @type {unknown} */ err) => () => this.#fail(err)).then((report) => {
      this.#tasks.delete(done)
      this.#enqueue(report)
    })
    this.#tasks.add(done)
  }

  /** @param {Action} action */
  #perform(action) {
    switch (action.type) {
      case 'check': return this.#begin(this.#check(action))
      case 'inspect': return this.#begin(this.#puller.inspect())
      case 'lease': return this.#begin(this.#lease(action.durationMillis))
      case 'pull': return this.#puller.pull(action)
      case 'end-pull': return this.#begin(this.#puller.end())
      case 'handle': return this.#begin(this.#handler.handle(this.#link, action))
      case 'save': return this.#begin(this.#handler.saveDeadLetter(this.#link, action))
      case 'offer': return this.#begin(this.#handler.offer(this.#link, action.messages))
      case 'retry': return this.#begin(this.#handler.retryDeadLetter(this.#link))
      case 'ack': return this.api.answer(action.messages, '+ACK')
      case 'ack-removed': return this.#begin(this.#puller.ackRemoved(action))
      case 'extend': return this.api.answer(action.messages, '+WPI')
      case 'give-back': return this.api.answer(action.messages, '-NAK')
      case 'split': return this.#handler.reportSplit(action.job)
      case 'postpone': return this.#handler.reportPostponement(action)
      case 'explain': return this.log.explainWait(action)
      case 'give-up': return this.#fail(this.#checkError)
    }
  }

  /**
   * Stops the process, and makes consume reject.
   * @param {unknown} cause
   */
  #fail(cause) {
    const { name, stream } = this.settings.inbox
    this.#error ??= new Error(`consumer ${name} of stream ${stream}: ${describeError(cause)}`, { cause })
    this.core.stop()
  }

  /**
   * A pull or an ack that NATS doesn't permit is reported only here.
   * @param {AbortSignal} ended
   */
  async #watchConnection(ended) {
    for await (const status of this.#nc.status()) {
      if (ended.aborted) return
      if (status.type === 'disconnect' || status.type === 'reconnect') this.#enqueue(() => this.core.turns.reconnected())
      if (status.type === 'error') this.#enqueue(() => this.log.writeRarely('warn', 'NATS reports an error', { error: String(status.error) }))
    }
  }

  /**
   * @param {Check} check
   * @returns {Promise<Report>}
   */
  async #check(check) {
    try {
      const { ready, info } = await new Planner(this, check).follow()
      return () => this.#reportCheck(check, ready, info)
    } catch (err) {
      if (this.#nc.isClosed()) throw await this.#nc.closed() ?? err // for example, after NATS has refused the credentials
      if (err instanceof NatsError && this.#link.durableID) {
        await this.database.call('inbox_announce', [this.#link.durableID, this.id, this.settings.subjects]).catch(() => {}) // the next check tries again
      }
      return () => this.#reportFailedCheck(err)
    }
  }

  /**
   * @param {Check} check
   * @param {Ready} ready
   * @param {Info} info
   */
  #reportCheck(check, { durable_id: durableID, instance, subjects, unwanted, has_retries: hasRetries, newest_mark: newestMark, notice }, info) {
    // The creation time distinguishes durable consumers that have the same name in different NATS accounts, and share a database.
    const leaseKey = `${info.stream_name}/${info.name}/${Math.floor(Date.parse(info.created) / 1000)}`
    this.#link = { durableID, instance, subjects, leaseKey }
    if (check.isStart) this.log.write('info', 'consuming')
    if (notice) this.log.writeRarely('warn', notice)
    if (info.paused) this.log.writeRarely('warn', 'the durable consumer is paused')
    const window = info.config.max_ack_pending
    if (this.settings.concurrency > 1 && window < this.settings.window) {
      this.log.writeRarely('warn', "the durable consumer's max_ack_pending is below this process's window, which limits the concurrency: restart this process to reset it",
        { maxAckPending: String(window) })
    }
    const byBytes = Math.max(Math.floor(maxPullBytes / (this.#nc.info?.max_payload || 1)), 1)
    this.core.checks.succeeded({
      state: toState(info),
      link: `${durableID} ${instance}`,
      subjects,
      unwanted,
      hasRetries,
      newestMark: newestMark ?? '',
      window,
      maxPull: Math.min(maxPullMessages, byBytes, info.config.max_batch || maxPullMessages),
      maxExpiryMillis: (info.config.max_expires ?? 0) / nanosPerMilli,
    })
  }

  /** @param {unknown} err */
  #reportFailedCheck(err) {
    const { checks } = this.core
    const error = describeError(err)
    this.#checkError = err
    if (this.#signal.aborted) return
    if (err instanceof FatalError || isUninstalled(err)) {
      this.#fail(err)
    } else if (err instanceof HaltError) {
      this.log.writeRarely('error', 'stopped until an operator decides', { error: err.message })
      checks.failed('halted')
    } else if (err instanceof ContestError) {
      if (err.message) this.log.writeRarely('warn', err.message)
      checks.failed('halted')
    } else if (err instanceof NatsError && err.isMissing) {
      checks.failed('missing')
    } else if (err instanceof NatsError) {
      this.log.writeRarely('warn', 'waiting for NATS', { error })
      checks.failed(err.code === noLeader ? 'electing' : 'nats')
    } else {
      this.log.writeRarely('warn', 'waiting for Postgres', { error })
      checks.failed('postgres')
    }
  }

  /**
   * @param {number} durationMillis
   * @returns {Promise<Report>}
   */
  async #lease(durationMillis) {
    try {
      /** @type {boolean} */
      const hasLease = await this.database.call('inbox_lease', [this.#link.leaseKey, this.id, durationMillis])
      return () => this.core.lease.answered(hasLease)
    } catch (err) {
      return () => {
        this.log.writeRarely('warn', 'waiting for Postgres', { error: describeError(err) })
        this.core.lease.failed()
      }
    }
  }

  // Lets another process take over at once. If that fails, the other one waits for the lease and for ack_wait.
  async #leave() {
    const { durableID, leaseKey } = this.#link
    if (!durableID) return
    await this.api.flush(leaveTimeoutMillis) // the last acks are still in the connection's buffer
    await Promise.allSettled([
      this.database.call('inbox_lease', [leaseKey, this.id, 0], leaveTimeoutMillis),
      this.database.call('inbox_announce', [durableID, this.id, []], leaveTimeoutMillis),
    ])
  }
}

exports.Process = Process
