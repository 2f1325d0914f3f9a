// The core decides what a process of a consumer pulls, handles, acknowledges, gives back or waits for. It does no I/O, and reads no
// clock. ../../internal/core is the same in Go, and the stories in ../../testdata test both.
/** @import { Action, Config } from './types.js' */
const { Checks } = require('./checks.js')
const { Failures } = require('./failures.js')
const { Lease } = require('./lease.js')
const { Turns } = require('./turn.js')
const { Work } = require('./work.js')

// Core is the state of one running consumer. The caller sets now, reports to one of the parts what has happened, and calls decide.
class Core {
  // The milliseconds since the process began.
  now = 0
  isStopping = false
  // The earliest time in the future that the current decision has asked about.
  #wakeAt = Infinity
  /** @type {Action[]} */
  #actions = []

  /** @param {Config} config */
  constructor(config) {
    /** @type {Checks} */
    this.checks = new Checks(this)
    /** @type {Failures} */
    this.failures = new Failures(this, config)
    /** @type {Lease} */
    this.lease = new Lease(this)
    /** @type {Turns} */
    this.turns = new Turns(this, config)
    /** @type {Work} */
    this.work = new Work(this, config)
  }

  // Returns the next actions, in order. Call it again after the next report, or at wakeAt if that comes first.
  decide() {
    this.#wakeAt = Infinity
    this.turns.decidePull()
    this.work.decide()
    this.turns.decideGiveBack()
    this.lease.decide()
    this.checks.decide()
    return { actions: this.#actions.splice(0), wakeAt: this.#wakeAt }
  }

  // Lets the running transactions finish, gives the messages back, and begins nothing new.
  stop() {
    this.isStopping = true
    this.turns.end(0)
  }

  // True if the process has stopped, and no transaction runs or holds a message.
  get isDone() {
    return this.isStopping && this.turns.phase === 'waiting' && this.work.count === 0
  }

  /**
   * Reports whether a time has come. Otherwise it asks for a decision at that time.
   * @param {number} at
   */
  isDue(at) {
    if (at <= this.now) return true
    this.#wakeAt = Math.min(this.#wakeAt, at)
    return false
  }

  /**
   * Returns the time after a delay, and asks for a decision then.
   * @param {number} delayMillis
   */
  schedule(delayMillis) {
    this.#wakeAt = Math.min(this.#wakeAt, this.now + delayMillis)
    return this.now + delayMillis
  }

  /** @param {Action} action */
  emit(action) {
    this.#actions.push(action)
  }
}

exports.Core = Core
