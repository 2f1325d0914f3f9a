/** @import { Core } from './process.js' */
/** @import { Message, State } from './types.js' */
const { HeldMessages } = require('./order.js')
const { gapPause, leasePollInterval, outagePause } = require('./pauses.js')

// How long a pull waits at the server. NATS answers when it expires, so silence means a fault.
const pullExpiryMillis = 2_000
// How long NATS may be silent. Each silence in a row doubles it, and halves the size of a pull, for slow networks.
const firstPatienceMillis = 4_000
const maxSilences = 5
// How often a turn keeps its messages from being delivered again.
const extendIntervalMillis = 1_000
// How often a turn asks whether its missing messages can still come.
const inspectIntervalMillis = 500
// How long messages may be missing before the log says so.
const explainDelayMillis = 3_000
// How many turns in a row may end at a gap before the log says so.
const maxQuietGaps = 5

// Turn is the state of one subscription and its proof of order.
class Turn {
  // The number of messages that the current pull may still bring. There is one pull at a time.
  requested = 0
  // The time at which the pull counts as unanswered.
  silentAt = 0
  extendAt = 0
  // The earliest time to ask again about a message of another subject.
  offerAt = 0
  // The sequence up to which committed transactions have recorded all held messages: see Job.seen.
  recordedUpTo = 0
  isInspecting = false
  isDrained = false

  /**
   * @param {State} start
   * @param {number} now
   * @param {number} timeoutMillis
   */
  constructor(start, now, timeoutMillis) {
    this.held = new HeldMessages(start)
    this.inspectAt = now + inspectIntervalMillis
    this.explainAt = now + explainDelayMillis
    // The time by which NATS should have delivered the missing messages again.
    this.redeliveredBy = now + timeoutMillis + explainDelayMillis
  }
}

// Turns begins and ends the turns. A turn is the time from taking the lease until the process has given its messages back.
class Turns {
  #core
  #timeoutMillis
  /** @type {'waiting' | 'leasing' | 'starting' | 'pulling' | 'draining'} */
  phase = 'waiting'
  // The earliest time for the next turn.
  resumeAt = 0
  // The turn of the phases pulling and draining, or otherwise the last one.
  current = new Turn({ newest: 0, deliveries: 0, floor: 0, deliveryFloor: 0, unacknowledged: 0 }, 0, 0)
  // The limits of the durable consumer, as of the last check.
  limits = { maxPull: 1, maxExpiryMillis: 0, window: 1 }
  // True if a message has arrived since the lease was last renewed.
  hasReceived = false
  // Counts the turns in a row that ended because NATS was silent or the connection was lost.
  #silences = 0
  // Counts the turns in a row that ended at a gap in the deliveries.
  #gaps = 0

  /**
   * @param {Core} core
   * @param {{ timeoutMillis: number }} config
   */
  constructor(core, { timeoutMillis }) {
    this.#core = core
    this.#timeoutMillis = timeoutMillis
  }

  get isBusy() {
    return this.phase === 'pulling' && (this.hasReceived || this.current.held.sorted.length > 0)
  }

  // Returns the held messages if the process may handle them, and otherwise undefined.
  listProven() {
    return this.phase === 'pulling' && this.current.held.isProven ? this.current.held.sorted : undefined
  }

  /** @param {State} start */
  begin(start) {
    this.phase = 'pulling'
    this.#core.failures.forgetUpTo(start.floor)
    this.current = new Turn(start, this.#core.now, this.#timeoutMillis)
    this.hasReceived = false
  }

  /**
   * Ends the turn in whatever phase it is. The next one begins after the pause, at the earliest.
   * @param {number} pauseMillis
   */
  end(pauseMillis) {
    this.resumeAt = Math.max(this.resumeAt, this.#core.now + pauseMillis)
    if (this.phase === 'leasing' || this.phase === 'starting') {
      this.phase = 'waiting'
    } else if (this.phase === 'pulling') {
      this.phase = 'draining'
      this.#core.emit({ type: 'end-pull' })
    }
  }

  /**
   * Ends the turn and the lease, so that another process can take over at once.
   * @param {number} pauseMillis
   */
  yield(pauseMillis) {
    if (this.phase !== 'waiting') this.#core.lease.mustRelease = true
    this.end(pauseMillis)
  }

  decidePull() {
    if (this.phase !== 'pulling') return
    const core = this.#core
    const turn = this.current
    if (turn.held.hasGap && (turn.held.sorted.length !== 1 || core.work.count > 0)) {
      this.#endAtGap()
      return
    }
    if (turn.requested === 0) this.#pull()
    if (core.isDue(turn.silentAt)) {
      core.emit({ type: 'explain', cause: 'silence' })
      this.#silences = Math.min(this.#silences + 1, maxSilences)
      this.yield(outagePause)
      return
    }
    if (!turn.held.isProven && !turn.isInspecting && core.isDue(turn.inspectAt)) {
      turn.isInspecting = true
      core.emit({ type: 'inspect' })
    }
  }

  #pull() {
    const { maxPull, maxExpiryMillis } = this.limits
    const count = Math.max(maxPull >> this.#silences, 1)
    this.current.requested = count
    this.current.silentAt = this.#core.now + this.#patienceMillis
    this.#core.emit({ type: 'pull', count, expiryMillis: Math.min(pullExpiryMillis, maxExpiryMillis || Infinity) })
  }

  get #patienceMillis() {
    return firstPatienceMillis << this.#silences
  }

  #endAtGap() {
    this.#gaps++
    if (this.#gaps > maxQuietGaps) this.#core.emit({ type: 'explain', cause: 'other-reader' })
    this.end(gapPause)
  }

  // Keeps the held messages from being delivered again, until the turn is over.
  decideGiveBack() {
    if (this.phase !== 'pulling' && this.phase !== 'draining') return
    const core = this.#core
    const turn = this.current
    const messages = turn.held.sorted
    if (turn.isDrained && !turn.isInspecting && core.work.count === 0) {
      if (messages.length > 0) core.emit({ type: 'give-back', messages })
      this.phase = 'waiting'
    } else if (messages.length > 0 && core.isDue(turn.extendAt)) {
      turn.extendAt = core.schedule(extendIntervalMillis)
      core.emit({ type: 'extend', messages: [...messages] })
    }
  }

  /**
   * Reports a message of the current subscription.
   * @param {Message} message
   */
  received(message) {
    const core = this.#core
    const turn = this.current
    if (turn.held.sorted.length === 0) turn.extendAt = core.now + extendIntervalMillis
    turn.held.add(message)
    this.hasReceived = true
    turn.requested = Math.max(turn.requested - 1, 0)
    turn.silentAt = core.now + this.#patienceMillis
    if (turn.held.sorted.length === 1) turn.inspectAt = core.now // if the proof is incomplete, one message can be proven by itself
    if (core.work.wasAckedAgain(message)) core.emit({ type: 'explain', cause: 'lost-acks' })
  }

  /**
   * Forgets messages that are acknowledged.
   * @param {Message[]} messages
   */
  finish(messages) {
    this.current.held.remove(messages)
    this.#silences = 0
    this.#gaps = 0
  }

  // Reports that NATS has ended the current pull, since its time is up.
  pullExpired() {
    const turn = this.current
    turn.requested = 0
    if (turn.held.isProven) {
      this.#silences = 0
    } else if (this.phase === 'pulling' && !turn.held.hasGap && this.#core.now >= turn.redeliveredBy) {
      this.#core.emit({ type: 'ack-removed', first: turn.held.start.floor + 1, last: turn.held.start.newest })
      this.end(outagePause)
    }
  }

  // Reports that NATS has ended the current pull for another reason.
  pullRefused() {
    this.yield(leasePollInterval)
  }

  // Reports that the subscription brings no more messages.
  drained() {
    this.current.isDrained = true
  }

  // Reports that the connection to NATS was lost. That breaks the proof, since a restarted server can reuse the numbers of deliveries.
  // Report it before any message that has come over the new connection.
  reconnected() {
    this.#core.checks.hasReconnected = true
    if (this.phase !== 'pulling') return
    this.#silences = Math.min(this.#silences + 1, maxSilences) // NATS disconnects a client that reads too slowly
    this.end(0)
  }

  /** @param {State | undefined} state is undefined if NATS hasn't answered */
  inspected(state) {
    const core = this.#core
    const turn = this.current
    turn.isInspecting = false
    turn.inspectAt = core.now + inspectIntervalMillis
    if (state) turn.held.proveOnlyMessage(state)
    if (this.phase !== 'pulling' || turn.held.isProven) return
    if (turn.held.hasGap) this.#endAtGap()
    else if (state && !turn.held.mayStillArrive(state)) this.end(0)
    else if (state && core.now >= turn.explainAt) core.emit({ type: 'explain', cause: 'other-holder' })
  }
}

exports.Turns = Turns
