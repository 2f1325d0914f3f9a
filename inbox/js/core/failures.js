/** @import { Core } from './process.js' */
/** @import { Config, Failure, Job, Message, SaveReason } from './types.js' */
const { countKeys } = require('./lanes.js')
const { yieldPause } = require('./pauses.js')

// How many times in a row Postgres must reject an event's values before the event becomes a dead letter.
const maxRejections = 5
// A failed event is tried again after the first delay. The delay doubles up to the maximum, or to an eighth of the time limit.
const firstDelayMillis = 100
const maxDelayMillis = 60_000
// How long a process with concurrency may have nothing but failures, before it lets another one try.
const maxFailingMillis = 3_000
// The most keys that can all fail without suggesting an outage.
const fewKeys = 3

// FailedMessage is the state of a message whose attempt has failed.
class FailedMessage {
  // The size of the largest batch that may have the message. Halving it isolates the cause of a failed batch.
  batchLimit = 1
  retryAt = 0
  // How often in a row the message has failed in a batch of one, either with rejections or with other errors.
  // JetStream's count of deliveries can't be used for that, since an outage raises it, too.
  count = 0
  isRejection = false
}

// Failures remembers the messages whose attempts have failed. It outlives a turn.
class Failures {
  #core
  #config
  /** @type {Map<number, FailedMessage>} */
  bySequence = new Map()
  // When the process lets another one try, or 0 if nothing has failed since the last ack or yield.
  #yieldAt = 0

  /**
   * @param {Core} core
   * @param {Config} config
   */
  constructor(core, config) {
    this.#core = core
    this.#config = config
  }

  /** @param {Message} message */
  #find({ sequence }) {
    const failed = this.bySequence.get(sequence) ?? new FailedMessage()
    this.bySequence.set(sequence, failed)
    return failed
  }

  /** @param {Message[]} messages */
  forget(messages) {
    for (const { sequence } of messages) this.bySequence.delete(sequence)
    this.#yieldAt = 0
  }

  /**
   * Forgets the messages that other processes have handled.
   * @param {number} floor
   */
  forgetUpTo(floor) {
    for (const sequence of this.bySequence.keys()) {
      if (sequence <= floor) this.bySequence.delete(sequence)
    }
  }

  /**
   * Has the messages of a failed batch tried again at once.
   * @param {Message[]} batch
   */
  split(batch) {
    for (const message of batch) this.#find(message).batchLimit = Math.floor(batch.length / 2)
    this.#core.emit({ type: 'split', job: batch[0].sequence })
  }

  /**
   * Counts the failed attempt at a single message.
   * @param {Job} attempt
   * @param {Failure} kind
   * @returns {SaveReason | undefined} why to save the message
   */
  judge(attempt, kind) {
    const failed = this.#find(attempt.messages[0])
    const isRejection = kind === 'rejected'
    failed.count = isRejection === failed.isRejection ? failed.count + 1 : 1
    failed.isRejection = isRejection
    failed.batchLimit = 1
    if (kind === 'malformed') return 'malformed'
    // An older event may still insert a row that this one refers to, so only the oldest is given up.
    if (isRejection && failed.count >= maxRejections && attempt.isOldest) return 'rejected'
    if (this.#config.timeLimitMillis === 0 || kind === 'unreached') return undefined
    return this.#isWindowFullOfFewKeys ? 'blocking' : 'failing'
  }

  // True if a few keys keep all others out. That no handler succeeds is then no sign of an outage.
  get #isWindowFullOfFewKeys() {
    const { current, limits } = this.#core.turns
    const held = current.held.sorted
    return this.#config.concurrency > 1 && held.length >= limits.window && countKeys(held) <= fewKeys
  }

  /**
   * Has a message tried again after a delay.
   * @param {Message} message
   */
  postpone(message) {
    const core = this.#core
    const { concurrency, timeLimitMillis } = this.#config
    const failed = this.#find(message)
    let delayMillis = Math.min(firstDelayMillis * 2 ** Math.max(failed.count - 1, 0), maxDelayMillis)
    if (timeLimitMillis > 0) delayMillis = Math.min(delayMillis, Math.max(timeLimitMillis / 8, firstDelayMillis))
    core.emit({ type: 'postpone', job: message.sequence, delayMillis })
    if (concurrency === 1) { // no other message can run meanwhile
      core.turns.end(delayMillis)
      return
    }
    failed.retryAt = core.now + delayMillis
    this.#yieldAt ||= core.now + maxFailingMillis
    if (core.now >= this.#yieldAt) {
      this.#yieldAt = 0
      core.turns.yield(yieldPause)
    } else if (core.turns.phase === 'pulling') {
      // The process keeps the message. The nak only makes NATS deliver it again, which shows the failure to the relay.
      core.emit({ type: 'give-back', messages: [message] })
    }
  }

  // Has all failed messages tried again now.
  endBackoffs() {
    const { now, turns } = this.#core
    for (const failed of this.bySequence.values()) failed.retryAt = now
    turns.resumeAt = Math.min(turns.resumeAt, now)
  }
}

exports.Failures = Failures
