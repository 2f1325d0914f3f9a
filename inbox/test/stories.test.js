// See ../testdata/README.md.
/** @import { Action, CheckFault, Failure, Message, State, Verdict, View } from '../js/core/types.js' */
const assert = require('node:assert/strict')
const { readdirSync, readFileSync } = require('node:fs')
const { join } = require('node:path')
const { test } = require('node:test')
const { Core } = require('../js/core/process.js')

const folder = join(__dirname, '../testdata')

for (const file of readdirSync(folder).filter((name) => name.endsWith('.txt'))) {
  test(file, () => {
    let story = new Story({})
    let isSkipped = false
    for (const [i, line] of readFileSync(join(folder, file), 'utf8').split('\n').entries()) {
      if (line === '' || line.startsWith('#')) continue
      const [command, want = ''] = line.split(' -> ')
      const words = command.split(' ')
      if (words[0] === 'process' || words[0] === 'start') {
        story = new Story(parseArguments(words))
        isSkipped = words.includes('go-only')
      }
      if (!isSkipped) assert.equal(story.run(words).join('; '), want, `line ${i + 1}: ${line}`)
    }
  })
}

/**
 * A word without "=" has the value "yes".
 * @param {string[]} words
 * @returns {Record<string, string | undefined>}
 */
function parseArguments(words) {
  return Object.fromEntries(words.slice(1).map((word) => [...word.split('='), 'yes']))
}

/**
 * @param {Record<string, string | undefined>} args
 * @returns {State}
 */
function parseState(args) {
  const number = (/** @type {string} */ name) => Number(args[name] ?? 0)
  return {
    newest: number('newest'),
    deliveries: number('deliveries'),
    floor: number('floor'),
    deliveryFloor: number('delivery-floor'),
    unacknowledged: number('unacked'),
  }
}

/**
 * @param {Record<string, string | undefined>} args
 * @returns {View}
 */
function parseView(args) {
  return {
    state: parseState(args),
    link: args.link ?? '',
    subjects: (args.subjects ?? 'a.*').split(','),
    unwanted: args.unwanted?.split(',') ?? [],
    hasRetries: Boolean(args.retries),
    newestMark: args.mark ?? '',
    window: Number(args.window ?? 1000),
    maxPull: Number(args['max-pull'] ?? 32),
    maxExpiryMillis: Number(args['max-expiry'] ?? 0),
  }
}

/**
 * @param {string} word
 * @returns {Message}
 */
function parseMessage(word) {
  const [place, lane = ''] = word.split('@')
  const [sequence, delivery, subject = 'a.x'] = place.split(/[/:]/)
  const [key, row = sequence] = lane.split('+')
  return { sequence: Number(sequence), delivery: Number(delivery), subject, key, row, storedAt: '', reply: '', headers: Buffer.alloc(0), payload: Buffer.alloc(0) }
}

/** @param {Action} action */
function describe(action) {
  switch (action.type) {
    case 'check': return action.drop.length > 0 ? `check drop=${action.drop.join()} held=${action.held}` : `check${action.isStart ? ' start' : ''}`
    case 'lease': return `lease ${action.durationMillis}`
    case 'pull': return `pull ${action.count} for ${action.expiryMillis}`
    case 'ack-removed': return `ack-removed ${action.first} to ${action.last}`
    case 'handle': return `handle ${action.messages.map(({ sequence }) => sequence).join(' ')}${describeSeen(action.seen)}`
    case 'save': return `save ${action.reason} ${action.message.sequence}${describeSeen(action.seen)}`
    case 'postpone': return `postpone ${action.delayMillis}`
    case 'explain': return `explain ${action.cause} ${action.subject ?? ''}`.trim()
    default: return [action.type, ...'messages' in action ? action.messages.map(({ sequence }) => sequence) : []].join(' ')
  }
}

/** @param {number[]} sequences */
function describeSeen(sequences) {
  return sequences.length > 0 ? ` seen ${sequences.join(' ')}` : ''
}

class Story {
  #wakeAt = 0
  // These are the last answers, for the command idle.
  #view = parseView({})
  /** @type {Verdict} */
  #verdict = 'unknown'

  /** @param {Record<string, string | undefined>} args */
  constructor({ batch = '1', concurrency = '1', limit = '0' }) {
    this.core = new Core({ batch: Number(batch), timeoutMillis: 4000, concurrency: Number(concurrency), timeLimitMillis: Number(limit) })
  }

  /** @param {string} [id] */
  #chooseJob(id) {
    return Number(id ?? this.core.work.jobs.keys().next().value)
  }

  /**
   * @param {string[]} words
   * @returns {string[]}
   */
  run(words) {
    const [command, ...rest] = words
    if (command === 'after') return this.#passTime(Number(rest[0]))
    if (command === 'idle') return this.#idle(Number(rest[0]))
    if (command === 'start') {
      this.run(['process'])
      this.run(['checked'])
    }
    if (command === 'start' || command === 'turn') {
      this.run(['leased', 'yes'])
      return this.run(['checked', ...rest])
    }
    this.#report(words)
    return [...this.#decide().map(describe), ...this.core.isDone ? ['done'] : []]
  }

  /** @param {string[]} words */
  #report(words) {
    const { checks, lease, turns, work } = this.core
    const args = parseArguments(words)
    const [command, first] = words
    switch (command) {
      case 'process': return
      case 'checked':
        this.#view = parseView(args)
        return checks.succeeded(this.#view)
      case 'check-failed': return checks.failed(/** @type {CheckFault} */ (first))
      case 'leased': return lease.answered(first === 'yes')
      case 'lease-failed': return lease.failed()
      case 'receive': return words.slice(1).forEach((word) => turns.received(parseMessage(word)))
      case 'expired': return turns.pullExpired()
      case 'refused': return turns.pullRefused()
      case 'drained': return turns.drained()
      case 'reconnected': return turns.reconnected()
      case 'inspected': return turns.inspected(parseState(args))
      case 'inspect-failed': return turns.inspected(undefined)
      case 'handled': return work.handled(this.#chooseJob(args.job), /** @type {Failure} */ (first), Number(args.took ?? 0))
      case 'saved': return work.saved(this.#chooseJob(args.job), first === 'yes')
      case 'offered':
        this.#verdict = /** @type {Verdict} */ (first)
        return work.offered(this.#chooseJob(args.job), Number(args.dropped ?? 0), this.#verdict)
      case 'retried': return work.retried(first === 'yes')
      case 'stop': return this.core.stop()
      default: throw new Error(`unknown command ${command}`)
    }
  }

  #decide() {
    const { actions, wakeAt } = this.core.decide()
    assert.ok(wakeAt > this.core.now, 'the core asks for a decision in the past')
    this.#wakeAt = wakeAt
    return actions
  }

  /**
   * Sets the time to the next decision, or to the end if that comes first. It reports whether a decision is due.
   * @param {number} end
   */
  #advance(end) {
    this.core.now = Math.min(this.#wakeAt, end)
    return this.core.now === this.#wakeAt
  }

  /** @param {number} duration */
  #passTime(duration) {
    const began = this.core.now
    const output = []
    while (this.#advance(began + duration)) {
      const actions = this.#decide()
      if (actions.length > 0) output.push(`+${this.core.now - began} ${actions.map(describe).join(', ')}`)
    }
    return output
  }

  /** @param {number} duration */
  #idle(duration) {
    const { checks, lease, turns, work } = this.core
    const began = this.core.now
    do {
      turns.pullExpired()
      for (let actions = this.#decide(); actions.length > 0; actions = this.#decide()) {
        for (const action of actions) {
          if (action.type === 'check' && action.drop.length > 0) return [`+${this.core.now - began} ${describe(action)}`]
          if (action.type === 'check') checks.succeeded(this.#view)
          if (action.type === 'lease') lease.answered(true)
          if (action.type === 'offer') work.offered(this.#chooseJob(), 0, this.#verdict)
        }
      }
    } while (this.#advance(began + duration))
    return []
  }
}
