/** @import { Core } from './process.js' */
/** @import { Config, Failure, Job, Message, Verdict } from './types.js' */
const { chooseBatch } = require('./lanes.js')
const { gapPause, outagePause, yieldPause } = require('./pauses.js')

// How often a process asks about a message that nobody wants.
const offerIntervalMillis = 1_000
// Without concurrency, dead letters and new events take turns. The dead letters get this much at the beginning of each second.
const retryShareMillis = 750

// Work is the state of the process's transactions.
class Work {
  #core
  #config
  /**
   * The running transactions that have messages, by their ids.
   * @type {Map<number, Job>}
   */
  jobs = new Map()
  /**
   * The sequences of their messages.
   * @type {Set<number>}
   */
  #running = new Set()
  #isRetrying = false
  hasRetries = false
  // The most events in the next transaction.
  #batchSize = 1
  // The sequence of the message that was acknowledged last, and how often in a row.
  #lastAcked = { sequence: 0, count: 0 }

  /**
   * @param {Core} core
   * @param {Config} config
   */
  constructor(core, config) {
    this.#core = core
    this.#config = config
  }

  // The number of running transactions.
  get count() {
    return this.jobs.size + Number(this.#isRetrying)
  }

  /** @param {Message} message */
  isRunning({ sequence }) {
    return this.#running.has(sequence)
  }

  decide() {
    while (this.count < this.#config.concurrency && !this.#core.isStopping) {
      if (!this.#beginNext()) return
    }
  }

  // Reports whether it has found something to do.
  #beginNext() {
    const core = this.#core
    const { checks, turns } = core
    const held = turns.listProven() ?? []
    const hasEvents = held.length > 0 && checks.isOwn(held[0])
    const isTimeForEvents = hasEvents && this.#config.concurrency === 1 && core.now % 1000 >= retryShareMillis
    if (this.hasRetries && checks.isReady && turns.phase !== 'draining' && !isTimeForEvents && !this.#isRetrying) {
      this.#isRetrying = true
      core.emit({ type: 'retry' })
      return true
    }
    if (hasEvents) return this.#beginBatch(held)
    if (held.length === 0 || this.isRunning(held[0]) || !core.isDue(turns.current.offerAt)) return false
    const messages = held.filter((message) => !checks.isOwn(message))
    this.#begin(messages, held)
    core.emit({ type: 'offer', messages })
    return true
  }

  /** @param {Message[]} held */
  #beginBatch(held) {
    const core = this.#core
    const messages = chooseBatch(core, held, { batchSize: this.#batchSize, concurrency: this.#config.concurrency })
    if (messages.length > 0) core.emit({ type: 'handle', messages, seen: this.#begin(messages, held).seen })
    else if (this.count === 0 && held.length >= core.turns.limits.window) core.emit({ type: 'explain', cause: 'full-window' })
    return messages.length > 0
  }

  /**
   * @param {Message[]} messages
   * @param {Message[]} held those of the current turn, whose order must be proven
   */
  #begin(messages, held) {
    const turn = this.#core.turns.current
    /** @type {Job} */
    const job = { messages, isOldest: held[0] === messages[0], turn, newestHeld: held[held.length - 1].sequence, seen: [] }
    if (this.#config.concurrency > 1) {
      const own = new Set(messages)
      const unrecorded = held.slice(held.findLastIndex(({ sequence }) => sequence <= turn.recordedUpTo) + 1)
      job.seen = unrecorded.filter((message) => !own.has(message)).map(({ sequence }) => sequence)
    }
    this.#add(job)
    return job
  }

  /** @param {Job} job */
  #add(job) {
    this.jobs.set(job.messages[0].sequence, job)
    for (const { sequence } of job.messages) this.#running.add(sequence)
  }

  /**
   * Returns the job that has ended.
   * @param {number} id
   */
  #end(id) {
    const job = /** @type {Job} */ (this.jobs.get(id))
    this.jobs.delete(id)
    for (const { sequence } of job.messages) this.#running.delete(sequence)
    return job
  }

  /**
   * Reports how an attempt has ended, and how long its transaction took.
   * @param {number} id
   * @param {Failure} kind
   * @param {number} durationMillis
   */
  handled(id, kind, durationMillis) {
    const core = this.#core
    const attempt = this.#end(id)
    const batch = attempt.messages
    if (kind === 'ok') {
      this.#adaptBatchSize(batch.length, durationMillis)
      this.#finish(attempt)
      return
    }
    if (kind === 'unlinked') {
      core.turns.end(gapPause)
      return
    }
    this.#batchSize = 1
    if (batch.length > 1) {
      core.failures.split(batch)
      return
    }
    const reason = core.failures.judge(attempt, kind)
    if (reason) {
      this.#add(attempt)
      core.emit({ type: 'save', message: batch[0], reason, seen: attempt.seen })
    } else {
      core.failures.postpone(batch[0])
    }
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

  /**
   * @param {number} id
   * @param {boolean} isCommitted says whether a dead letter is committed
   */
  saved(id, isCommitted) {
    const save = this.#end(id)
    if (isCommitted) this.#finish(save)
    else this.#core.failures.postpone(save.messages[0])
  }

  /**
   * Reports how many of the first messages are dropped. If there are none, the verdict is that on the first message.
   * @param {number} id
   * @param {number} dropped
   * @param {Verdict} verdict
   */
  offered(id, dropped, verdict) {
    const core = this.#core
    const { messages } = this.#end(id)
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
    this.#isRetrying = false
    this.hasRetries = hasMore
  }

  /** @param {Job} job one whose transaction is committed */
  #finish({ messages, turn, newestHeld }) {
    turn.recordedUpTo = Math.max(turn.recordedUpTo, newestHeld)
    this.#acknowledge(messages)
  }

  /** @param {Message[]} messages */
  #acknowledge(messages) {
    this.#core.emit({ type: 'ack', messages })
    this.#core.turns.finish(messages)
    this.#core.failures.forget(messages)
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
