/** @import { Consumer, ConsumerInfo } from '@nats-io/jetstream' */
/** @import { NatsConnection } from '@nats-io/transport-node' */
/** @import { Settings } from './settings.js' */
import { randomUUID } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { useConnection } from './database.js'
import { isMissing } from './durable.js'
import { describeError } from './failure.js'
import { Handler } from './handler.js'
import { checkSQL, explain } from './install.js'
import { Turn } from './turn.js'

// How often a process checks the durable consumer and the SQL, and looks for dead letters to retry.
const checkIntervalMillis = 5_000
// How long other processes wait after a busy one has died.
const leaseMillis = 3_000
// How often a process asks for the lease while another has it.
const leasePollMillis = 250
// The delay after a server hasn't answered.
const outagePauseMillis = 1_000

/**
 * Process is the state of one call of consume.
 *
 * Two processes that pull at once break each other's proof of order, and so hold each other up. A lease in Postgres makes that rare.
 * A process needs the lease to start pulling, and renews it while messages arrive. An idle process keeps pulling, but lets the lease
 * expire, so that it writes nothing. Several idle processes can therefore pull at once.
 * @template T
 */
export class Process {
  // The name under which this process holds the lease.
  #id = randomUUID()
  #lastState
  #nextCheck = 0
  // Counts how often the connection was lost or regained.
  connectionChanges = 0
  // The stream's sequence of the message that this process has acknowledged last.
  lastAcked = 0

  /**
   * @param {NatsConnection} nc
   * @param {Consumer} durable
   * @param {ConsumerInfo} state
   * @param {Settings<T>} settings
   * @param {AbortSignal} signal
   */
  constructor(nc, durable, state, settings, signal) {
    this.nc = nc
    this.durable = durable
    this.#lastState = state
    this.settings = settings
    this.signal = signal
    this.handler = new Handler(settings)
  }

  async run() {
    const ended = new AbortController()
    void this.#watchConnection(ended.signal)
    try {
      await this.checkIfDue()
      this.settings.log('info', 'consuming')
      while (!this.signal.aborted) await this.#pause(await this.#pullIfLeased())
    } finally {
      ended.abort()
      await this.#leave()
    }
  }

  /**
   * A pull that NATS doesn't permit is reported only here.
   * @param {AbortSignal} ended
   */
  async #watchConnection(ended) {
    for await (const status of this.nc.status()) {
      if (ended.aborted) return
      if (status.type === 'disconnect' || status.type === 'reconnect') this.connectionChanges++
      if (status.type === 'error') this.settings.log('warn', 'NATS reports an error', { error: String(status.error) })
    }
  }

  // Takes a turn if it gets the lease. It returns how long to wait before the next try.
  async #pullIfLeased() {
    try {
      if (!await this.takeLease()) return leasePollMillis
    } catch (err) {
      this.settings.log('warn', 'waiting for Postgres', { error: describeError(explain(err, this.settings.inbox.schema)) })
      return outagePauseMillis
    }
    const connectionChanges = this.connectionChanges
    const start = await this.readDurable()
    return start ? new Turn(this, start, connectionChanges).take() : outagePauseMillis
  }

  /**
   * Waits, and meanwhile makes the checks that fall due.
   * @param {number} delayMillis
   */
  async #pause(delayMillis) {
    const end = performance.now() + delayMillis
    while (!this.signal.aborted) {
      await this.checkIfDue()
      if (performance.now() >= end) return
      await sleep(Math.max(Math.min(end, this.#nextCheck) - performance.now(), 1), undefined, { signal: this.signal }).catch(() => {})
    }
  }

  // Checks the durable consumer and the SQL, and retries dead letters, once per interval. It throws if a restart is needed.
  async checkIfDue() {
    if (performance.now() < this.#nextCheck) return
    const state = await this.readDurable()
    if (state?.paused) this.settings.log('warn', 'the durable consumer is paused')
    await checkSQL(this.settings)
    await this.handler.retryDeadLetters(this.signal)
    this.#nextCheck = performance.now() + checkIntervalMillis
  }

  // Returns the state of the durable consumer. During an outage, it logs that, and returns undefined.
  // It throws the faults that need a restart. Without this check, such a fault can look like an idle stream.
  async readDurable() {
    try {
      this.#lastState = await this.durable.info()
    } catch (err) {
      if (this.signal.aborted) return undefined
      if (this.nc.isClosed()) throw await this.nc.closed() ?? err // for example, after NATS has refused the credentials
      if (isMissing(err)) throw err
      this.settings.log('warn', 'waiting for NATS', { error: String(err) })
      return undefined
    }
    const { name, config } = this.#lastState
    if ((config.max_ack_pending ?? 0) < 1 || (config.max_deliver ?? -1) > 0) {
      throw new Error(`consumer ${name}: its max_ack_pending or max_deliver was changed: restart this service, which resets them`)
    }
    return this.#lastState
  }

  /**
   * Takes or renews the lease, and reports whether this process has it.
   * @returns {Promise<boolean>}
   */
  async takeLease(durationMillis = leaseMillis, timeoutMillis = this.settings.timeoutMillis) {
    // The creation time distinguishes durable consumers that have the same name in different NATS accounts, and share a database.
    const { stream_name: stream, name, created } = this.#lastState
    const key = `${stream}/${name}/${Math.floor(Date.parse(created) / 1000)}`
    const sql = `select ${this.settings.qualify('inbox_lease')}($1, $2, $3) as has_lease`
    const { rows } = await useConnection(this.settings.inbox.db, timeoutMillis, (db) => db.query(sql, [key, this.#id, durationMillis]))
    return rows[0].has_lease
  }

  // Lets another process take over at once. If that fails, the other one waits for the lease and for ack_wait.
  async #leave() {
    const flushed = this.nc.flush().catch(() => {}) // the last acks are still in the connection's buffer
    await Promise.race([flushed, sleep(outagePauseMillis, undefined, { ref: false })])
    await this.takeLease(0, outagePauseMillis).catch(() => {})
  }
}
