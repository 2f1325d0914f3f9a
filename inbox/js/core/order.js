/** @import { Message, State } from './types.js' */

// HeldMessages are the messages that a process has received and not acknowledged, with the proof that it may handle them.
// ../../internal/core/order.go explains that proof.
class HeldMessages {
  /**
   * In the stream's order, with each message once.
   * @type {Message[]}
   */
  sorted = []
  // True if a delivery was lost, or went to another process.
  hasGap = false
  start
  // Counts the messages that were unacknowledged at the start, and haven't arrived yet.
  #missing
  // The number of the delivery that must come next.
  #nextDelivery

  /** @param {State} start the state from before the pull */
  constructor(start) {
    this.start = start
    this.#missing = start.unacknowledged
    this.#nextDelivery = start.deliveries + 1
  }

  /** @param {Message} message */
  add(message) {
    if (message.delivery !== this.#nextDelivery) this.hasGap = true
    this.#nextDelivery = message.delivery + 1
    const before = this.sorted.findLastIndex((held) => held.sequence <= message.sequence)
    if (this.sorted[before]?.sequence === message.sequence) {
      this.sorted[before] = message
      return
    }
    this.sorted.splice(before + 1, 0, message)
    if (message.sequence <= this.start.newest && this.#missing > 0) this.#missing--
  }

  // True if this process holds every unhandled event up to its newest held message.
  get isProven() {
    return !this.hasGap && this.#missing === 0
  }

  /**
   * Restores the proof if exactly one message is held, it is the newest delivery, and no earlier one awaits an ack.
   * @param {State} state
   */
  proveOnlyMessage(state) {
    if (this.sorted.length !== 1) return
    const [only] = this.sorted
    const isNewest = state.newest === only.sequence && state.deliveries === only.delivery
    const isFirst = state.floor + 1 >= only.sequence || state.deliveryFloor + 1 >= only.delivery
    if (isNewest && (state.unacknowledged === 0 || (state.unacknowledged === 1 && isFirst))) {
      this.hasGap = false
      this.#missing = 0
    }
  }

  /**
   * Reports whether all missing messages still await an ack.
   * @param {State} state
   */
  mayStillArrive(state) {
    return state.floor === this.start.floor && state.unacknowledged >= this.start.unacknowledged
  }

  /** @param {Message[]} messages */
  remove(messages) {
    const sequences = new Set(messages.map(({ sequence }) => sequence))
    this.sorted = this.sorted.filter(({ sequence }) => !sequences.has(sequence))
  }
}

exports.HeldMessages = HeldMessages
