/** @import { Core } from './process.js' */
/** @import { CheckFault, Message, View } from './types.js' */
const { outagePause } = require('./pauses.js')
const { matchesAny } = require('./subjects.js')

// How often a process announces its subjects, and compares the durable consumer with the database.
const checkIntervalMillis = 5_000
// How long a process must itself see that nobody wants a filter, before it removes that filter.
const dropDelayMillis = 30_000
// How often checks must find something missing, or at the start get no answer from NATS, before the process ends.
// A server of a cluster can lag behind the others.
const maxDoubts = 3

// Checks is the state of the periodic check.
class Checks {
  #core
  /**
   * The result of the last check that has succeeded.
   * @type {View | undefined}
   */
  #view
  // True if the last check has succeeded. Only then does the process ask for the lease.
  isReady = false
  #isRunning = false
  // True if the connection was lost since the running check began. Its state then can't begin a proof.
  hasReconnected = false
  nextAt = 0
  // Counts the failed checks, since the last good one, that could end the process.
  #doubts = 0
  /**
   * The time since which each filter was unwanted in every check.
   * @type {Map<string, number>}
   */
  #unwantedSince = new Map()

  /** @param {Core} core */
  constructor(core) {
    this.#core = core
  }

  decide() {
    const core = this.#core
    if (this.#isRunning || core.isStopping || !core.isDue(this.nextAt)) return
    this.#isRunning = true
    this.hasReconnected = false
    this.nextAt = core.now + checkIntervalMillis
    // A filter may be dropped if the process holds every unacknowledged message, and the oldest one isn't for its handler.
    const held = core.turns.listProven()
    const mayDrop = held !== undefined && (held.length === 0 || !this.isOwn(held[0]))
    core.emit({ type: 'check', isStart: !this.#view, drop: mayDrop ? this.#listExpiredFilters() : [], held: mayDrop ? held.length : 0 })
  }

  #listExpiredFilters() {
    return [...this.#unwantedSince].filter(([, since]) => this.#core.now - since >= dropDelayMillis).map(([filter]) => filter)
  }

  /** @param {View} view */
  succeeded(view) {
    const { failures, now, turns, work } = this.#core
    if (turns.phase === 'pulling' && view.link !== this.#view?.link) turns.end(0)
    if (view.newestMark && view.newestMark !== this.#view?.newestMark) failures.endBackoffs() // the database looks for set-aside events only during an attempt
    this.#unwantedSince = new Map(view.unwanted.map((filter) => [filter, this.#unwantedSince.get(filter) ?? now]))
    this.#view = view
    this.#isRunning = false
    this.isReady = true
    this.#doubts = 0
    work.hasRetries = view.hasRetries
    turns.limits = view
    if (turns.phase === 'starting' && this.hasReconnected) this.nextAt = now
    else if (turns.phase === 'starting') turns.begin(view.state)
  }

  /** @param {CheckFault} fault */
  failed(fault) {
    const core = this.#core
    this.#isRunning = false
    this.isReady = false
    this.nextAt = core.now + outagePause
    this.#unwantedSince.clear()
    // An outage needn't end a turn that pulls already: each transaction verifies the link, and a pull has its own deadline.
    if (core.turns.phase === 'starting' || fault === 'missing' || fault === 'halted') core.turns.yield(0)
    if (fault === 'missing' || (fault === 'nats' && !this.#view)) {
      this.#doubts++
      if (this.#doubts === maxDoubts) {
        core.emit({ type: 'give-up' })
        core.stop()
      }
    }
  }

  /**
   * Reports whether a message is for this process's handler.
   * @param {Message} message
   */
  isOwn(message) {
    return matchesAny(this.#view?.subjects ?? [], message.subject)
  }
}

exports.Checks = Checks
