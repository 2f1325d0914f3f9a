/** @import { Core } from './process.js' */
/** @import { Action, Failure, Message, Verdict } from './types.js' */
const { gapPause, outagePause, yieldPause } = require('./pauses.js')

// How many times in a row Postgres must reject an event's values before the event becomes a dead letter.
const maxRejections = 5
// A failed event is tried again after the first delay. The delay doubles up to the maximum.
const firstDelayMillis = 100
const maxDelayMillis = 60_000
// How often a process asks about a message that nobody wants.
const offerIntervalMillis = 1_000
// While dead letters and new events both wait, the dead letters get this much at the beginning of each second.
const retryShareMillis = 750

// FailureStreak counts the consecutive failures of one message that were of the same kind: rejections, or other errors.
// JetStream's count of deliveries can't be used for that, since an outage raises it, too.
class FailureStreak {
  #sequence = 0
  #isRejection = false
  #count = 0

  /**
   * @param {number} sequence
   * @param {boolean} isRejection
   */
  add(sequence, isRejection) {
    this.#count = sequence === this.#sequence && isRejection === this.#isRejection ? this.#count + 1 : 1
    this.#sequence = sequence
    this.#isRejection = isRejection
  }

  get isHopeless() {
    return this.#isRejection && this.#count >= maxRejections
  }

  get delayMillis() {
    return Math.min(firstDelayMillis * 2 ** (this.#count - 1), maxDelayMillis)
  }
}

// Work is the state of the process's transactions. One runs at a time.
class Work {
  #core
  #config
  isRunning = false
  /**
   * Those of the running transaction.
   * @type {Message[]}
   */
  #messages = []
  hasRetries = false
  // The most events in the next transaction.
  #batchSize = 1
  #failures = new FailureStreak()
  // The sequence of the message that was acknowledged last, and how often in a row.
  #lastAcked = { sequence: 0, count: 0 }

  /**
   * @param {Core} core
   * @param {{ batch: number, timeoutMillis: number }} config
   */
  constructor(core, config) {
    this.#core = core
    this.#config = config
  }

  decide() {
    const core = this.#core
    const { checks, turns } = core
    if (this.isRunning || core.isStopping) return
    const held = turns.listProven() ?? []
    const isTimeForEvents = held.length > 0 && checks.isOwn(held[0]) && core.now % 1000 >= retryShareMillis
    if (this.hasRetries && checks.isReady && turns.phase !== 'draining' && !isTimeForEvents) {
      this.#begin([], { type: 'retry' })
      return
    }
    if (held.length === 0) return
    // To keep the order, a batch ends before the first message that is for another process.
    let own = 0
    while (own < Math.min(held.length, this.#batchSize) && checks.isOwn(held[own])) own++
    if (own > 0) {
      const messages = held.slice(0, own)
      this.#begin(messages, { type: 'handle', messages })
    } else if (core.isDue(turns.current.offerAt)) {
      const messages = held.filter((message) => !checks.isOwn(message))
      this.#begin(messages, { type: 'offer', messages })
    }
  }

  /**
   * @param {Message[]} messages
   * @param {Action} action
   */
  #begin(messages, action) {
    this.isRunning = true
    this.#messages = messages
    this.#core.emit(action)
  }

  // Returns the messages of the transaction that has ended.
  #end() {
    const messages = this.#messages
    this.isRunning = false
    this.#messages = []
    return messages
  }

  /**
   * Reports how an attempt has ended, and how long its transaction took.
   * @param {Failure} failure
   * @param {number} durationMillis
   */
  handled(failure, durationMillis) {
    const batch = this.#end()
    if (failure === 'ok') {
      this.#adaptBatchSize(batch.length, durationMillis)
      this.#acknowledge(batch)
      return
    }
    if (failure === 'unlinked') {
      this.#core.turns.end(gapPause)
      return
    }
    // Single events isolate the cause.
    this.#batchSize = 1
    if (batch.length > 1) {
      this.#core.emit({ type: 'split' })
      return
    }
    this.#failures.add(batch[0].sequence, failure === 'rejected')
    if (failure === 'malformed' || this.#failures.isHopeless) this.#begin(batch, { type: 'save', message: batch[0] })
    else this.#postpone()
  }

  /**
   * Keeps transactions well below their timeout.
   * @param {number} events
   * @param {number} durationMillis
   */
  #adaptBatchSize(events, durationMillis) {
    const { batch, timeoutMillis } = this.#config
    if (durationMillis < timeoutMillis / 8) this.#batchSize = Math.max(this.#batchSize, Math.min(2 * events, batch))
    else if (durationMillis > timeoutMillis / 2) this.#batchSize = Math.max(Math.floor(events / 2), 1)
  }

  /** @param {boolean} isCommitted says whether the dead letter is committed */
  saved(isCommitted) {
    const messages = this.#end()
    if (isCommitted) this.#acknowledge(messages)
    else this.#postpone()
  }

  #postpone() {
    const { delayMillis } = this.#failures
    this.#core.emit({ type: 'postpone', delayMillis })
    this.#core.turns.end(delayMillis)
  }

  /**
   * Reports how many of the first messages are dropped. If there are none, the verdict is that on the first message.
   * @param {number} dropped
   * @param {Verdict} verdict
   */
  offered(dropped, verdict) {
    const core = this.#core
    const messages = this.#end()
    if (dropped > 0) {
      this.#acknowledge(messages.slice(0, dropped))
    } else if (verdict === 'wanted') {
      core.emit({ type: 'explain', cause: 'others-subject' })
      core.turns.yield(yieldPause)
    } else if (verdict === 'undecided' && core.turns.phase === 'pulling') {
      core.emit({ type: 'explain', cause: 'unwanted-subject', subject: messages[0].subject })
      core.turns.current.offerAt = core.now + offerIntervalMillis
    } else {
      core.turns.end(outagePause)
    }
  }

  /** @param {boolean} hasMore says whether more dead letters may await a retry */
  retried(hasMore) {
    this.#end()
    this.hasRetries = hasMore
  }

  /** @param {Message[]} messages */
  #acknowledge(messages) {
    this.#core.emit({ type: 'ack', messages })
    this.#core.turns.finish(messages)
    const { sequence } = messages[messages.length - 1]
    this.#lastAcked = { sequence, count: sequence === this.#lastAcked.sequence ? this.#lastAcked.count + 1 : 1 }
  }

  /**
   * Reports whether the last two acks were both for this message.
   * @param {Message} message
   */
  wasAckedAgain(message) {
    return message.sequence === this.#lastAcked.sequence && this.#lastAcked.count > 1
  }
}

exports.Work = Work
