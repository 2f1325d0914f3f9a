// This file chooses the messages of the next transaction. The messages with one key form a lane, which stays in the stream's order.
/** @import { Core } from './process.js' */
/** @import { Message } from './types.js' */

// LaneSet has the keys and rows of some messages.
class LaneSet {
  /** @type {Set<string>} */
  keys = new Set()
  /** @type {Set<string>} */
  #rows = new Set()

  /** @param {Message} message */
  add({ key, row }) {
    this.keys.add(key)
    this.#rows.add(row)
  }

  /** @param {Message} message */
  has({ key, row }) {
    return this.keys.has(key) || this.#rows.has(row)
  }
}

/**
 * Returns the oldest messages that may run now, or none.
 *
 * A message that is running, waiting or passed over blocks the later ones with its key or row. No message passes one that is for another process.
 * @param {Core} core
 * @param {Message[]} held
 * @param {{ batchSize: number, concurrency: number }} limits
 */
function chooseBatch(core, held, { batchSize, concurrency }) {
  // A batch with all keys would leave the other transactions idle.
  const maxKeys = batchSize === 1 || concurrency === 1 ? 1 : Math.ceil(countKeys(held) / concurrency)
  let maxSize = batchSize
  const taken = new LaneSet()
  const blocked = new LaneSet()
  /** @type {Message[]} */
  const batch = []
  for (const message of held) {
    if (batch.length === maxSize || !core.checks.isOwn(message)) break
    const failed = core.failures.bySequence.get(message.sequence)
    const limit = failed?.batchLimit ?? Infinity
    const isWaiting = failed !== undefined && !core.isDue(failed.retryAt)
    const fits = batch.length < limit && (taken.keys.has(message.key) || taken.keys.size < maxKeys)
    if (isWaiting || !fits || blocked.has(message) || core.work.isRunning(message)) {
      blocked.add(message)
      continue
    }
    batch.push(message)
    taken.add(message)
    maxSize = Math.min(maxSize, limit)
  }
  return batch
}

/** @param {Message[]} messages */
function countKeys(messages) {
  return new Set(messages.map(({ key }) => key)).size
}

exports.chooseBatch = chooseBatch
exports.countKeys = countKeys
