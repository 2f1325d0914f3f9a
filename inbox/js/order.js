/** @import { ConsumerInfo, JsMsg } from '@nats-io/jetstream' */

// HeldMessages are the messages that a process has received and not acknowledged, with the proof that it may handle them.
// ../order.go explains that proof.
export class HeldMessages {
  /** @type {Map<number, JsMsg>} */
  #bySequence = new Map()
  // The stream's sequence of the newest message that was delivered before this process pulled.
  #newestAtStart
  // The number of the delivery that must come next.
  #nextDelivery
  // True if a delivery was lost, or went to another process.
  hasGap = false

  /** @param {ConsumerInfo} start the state that the consumer had before the pull */
  constructor(start) {
    this.#newestAtStart = start.delivered.stream_seq
    this.#nextDelivery = start.delivered.consumer_seq + 1
    // Counts the messages up to #newestAtStart that were unacknowledged, and haven't arrived yet.
    this.missing = start.num_ack_pending
  }

  /** @param {JsMsg} msg */
  add(msg) {
    const { deliverySequence } = msg.info
    if (deliverySequence !== this.#nextDelivery) this.hasGap = true
    this.#nextDelivery = deliverySequence + 1
    if (!this.#bySequence.has(msg.seq) && msg.seq <= this.#newestAtStart && this.missing > 0) this.missing--
    this.#bySequence.set(msg.seq, msg)
  }

  get size() {
    return this.#bySequence.size
  }

  // True if this process holds every unhandled event up to its newest held message.
  get isProven() {
    return !this.hasGap && this.missing === 0
  }

  /**
   * Restores the proof if exactly one message is held, it is the newest delivery, and at most one message is unacknowledged.
   * @param {ConsumerInfo} state
   */
  proveOnlyMessage({ num_ack_pending: unacknowledged, delivered }) {
    const [only] = this.#bySequence.values()
    if (this.size === 1 && unacknowledged <= 1 && delivered.stream_seq === only.seq && delivered.consumer_seq === only.info.deliverySequence) {
      this.hasGap = false
      this.missing = 0
    }
  }

  // Returns the messages in the stream's order.
  list() {
    return [...this.#bySequence.values()].sort((a, b) => a.seq - b.seq)
  }

  /** @param {JsMsg} msg */
  remove(msg) {
    this.#bySequence.delete(msg.seq)
  }
}
