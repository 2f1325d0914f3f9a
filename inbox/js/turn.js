/** @import { ConsumerInfo, ConsumerMessages, JsMsg } from '@nats-io/jetstream' */
/** @import { Process } from './process.js' */
import { setTimeout as sleep } from 'node:timers/promises'
import { drainPull } from './internals.js'
import { HeldMessages } from './order.js'

// How often a turn renews the lease, and keeps its messages from being delivered again.
const tickMillis = 1_000
const pullExpiryMillis = 5_000
// Limits the messages that are on their way. By default, NATS disconnects a client when 64 MiB wait for it.
const maxPullBytes = 32 * 2 ** 20
// Gives the other process that was pulling the time to give its messages back.
const gapPauseMillis = 100

/**
 * Turn is the time from the start of a pull until the process gives its messages back.
 * @template T
 */
export class Turn {
  #process
  #held
  // The number of disconnects and reconnects when the proof began. Another one breaks the proof, since a restarted server can reuse
  // the numbers of deliveries.
  #connectionChanges
  // True if a message has arrived since the last tick.
  #hasReceived = false
  // True if a message has left the proof incomplete, and the turn hasn't reacted yet.
  #hasUnprovenArrival = false
  // #held.missing as of the last tick.
  #missingAtTick
  #isPullClosed = false
  // Ends the current #waitForChange.
  #wake = () => {}

  /**
   * @param {Process<T>} process
   * @param {ConsumerInfo} start the state that the consumer had before the pull
   * @param {number} connectionChanges the process's count before it read that state
   */
  constructor(process, start, connectionChanges) {
    this.#process = process
    this.#held = new HeldMessages(start)
    this.#connectionChanges = connectionChanges
    this.#missingAtTick = start.num_ack_pending
  }

  // Handles events for as long as it can prove their order, and none fails. It returns how long to wait before the next turn.
  async take() {
    const { durable, nc, signal } = this.#process
    const pull = await durable.consume({
      max_messages: Math.max(Math.floor(maxPullBytes / Math.max(nc.info?.max_payload ?? 0, 2 ** 20)), 1),
      expires: pullExpiryMillis,
      abort_on_missing_resource: true,
      callback: (msg) => this.#hold(msg),
    })
    const wake = () => this.#wake()
    void pull.closed().then(() => {
      this.#isPullClosed = true
      wake()
    })
    signal.addEventListener('abort', wake)
    try {
      return await this.#handleArrivals()
    } finally {
      signal.removeEventListener('abort', wake)
      await this.#giveBack(pull)
    }
  }

  /** @param {JsMsg} msg */
  #hold(msg) {
    if (msg.redelivered && msg.seq === this.#process.lastAcked) {
      this.#process.settings.log('warn', 'an ack was lost: if that recurs, check that the NATS user may publish to $JS.ACK.>', { sequence: msg.seq })
    }
    this.#held.add(msg)
    if (this.#connectionChanges !== this.#process.connectionChanges) {
      this.#connectionChanges = this.#process.connectionChanges
      this.#held.hasGap = true
    }
    this.#hasReceived = true
    this.#hasUnprovenArrival = !this.#held.isProven
    this.#wake()
  }

  async #handleArrivals() {
    let nextTick = performance.now() + tickMillis
    while (!this.#process.signal.aborted) {
      if (this.#isPullClosed) return gapPauseMillis // the next turn finds the cause
      if (performance.now() >= nextTick) {
        if (!await this.#tick()) return 0
        nextTick = performance.now() + tickMillis
      } else if (this.#hasUnprovenArrival) {
        await this.#proveOnlyMessage()
        if (this.#held.hasGap) return gapPauseMillis
      } else if (this.#held.isProven && this.#held.size > 0) {
        const delayMillis = await this.#handleOldest()
        if (delayMillis > 0) return delayMillis
      } else {
        await this.#waitForChange(nextTick - performance.now())
      }
    }
    return 0
  }

  async #proveOnlyMessage() {
    this.#hasUnprovenArrival = false
    const state = this.#held.size === 1 && await this.#process.readDurable()
    if (state && !this.#hasUnprovenArrival) this.#held.proveOnlyMessage(state) // the state must be newer than the last arrival
  }

  // Acknowledges and removes the oldest messages once their effects, or a dead letter, are committed. If an event must be tried again
  // later, it returns the delay.
  async #handleOldest() {
    const { handler } = this.#process
    const batch = this.#held.list().slice(0, handler.batchSize)
    const { isDone, delayMillis } = await handler.handleBatch(batch)
    for (const msg of isDone ? batch : []) {
      this.#answer(() => msg.ack()) // if it is lost, the event comes again as a repeat
      this.#held.remove(msg)
      this.#process.lastAcked = msg.seq
    }
    return delayMillis
  }

  // Reports whether the turn continues.
  async #tick() {
    const { missing } = this.#held
    if (missing > 0 && missing === this.#missingAtTick) return false // another process may have acknowledged the missing messages, so count them again
    this.#missingAtTick = missing
    const isBusy = this.#hasReceived || this.#held.size > 0
    this.#hasReceived = false
    if (isBusy && !await this.#process.takeLease().catch(() => false)) return false // if Postgres has failed, the next attempt logs that
    for (const msg of this.#held.list()) this.#answer(() => msg.working()) // otherwise it comes again, which only costs traffic
    await this.#process.checkIfDue()
    return true
  }

  /**
   * Waits for a message, the signal or the pull's end.
   * @param {number} timeoutMillis
   */
  async #waitForChange(timeoutMillis) {
    /** @type {NodeJS.Timeout | undefined} */
    let timer
    await new Promise((resolve) => {
      this.#wake = () => resolve(undefined)
      timer = setTimeout(this.#wake, Math.max(timeoutMillis, 1))
    })
    clearTimeout(timer)
  }

  /**
   * Ends the pull, and has NATS deliver the held messages again. Otherwise the next turn would wait for ack_wait.
   * @param {ConsumerMessages} pull
   */
  async #giveBack(pull) {
    await Promise.race([drainPull(pull), sleep(tickMillis, undefined, { ref: false })])
    pull.stop()
    for (const msg of this.#held.list()) this.#answer(() => msg.nak())
  }

  /**
   * Sends an answer to a message, unless that would throw.
   * @param {() => void} send
   */
  #answer(send) {
    const { nc } = this.#process
    if (!nc.isClosed() && !nc.isDraining()) send()
  }
}
