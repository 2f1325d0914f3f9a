// How many times in a row Postgres must reject an event's values before the event becomes a dead letter.
const maxRejections = 5
// A failed event is tried again after the first delay. The delay doubles up to the maximum.
const firstDelayMillis = 100
const maxDelayMillis = 60_000

export const transactionEnded = 'the handler must not end its transaction, or ignore the error of a query'

export class Malformed extends Error {}

// FailureStreak counts the consecutive failures of one message that were of the same kind: rejections, or other errors.
// JetStream's count of deliveries can't be used for that, since an outage raises it, too.
export class FailureStreak {
  #sequence = 0
  #isRejection = false
  #count = 0

  /**
   * @param {number} sequence
   * @param {unknown} cause
   */
  add(sequence, cause) {
    const isSameKind = sequence === this.#sequence && isRejection(cause) === this.#isRejection
    this.#count = isSameKind ? this.#count + 1 : 1
    this.#sequence = sequence
    this.#isRejection = isRejection(cause)
  }

  get isHopeless() {
    return this.#isRejection && this.#count >= maxRejections
  }

  get delayMillis() {
    return Math.min(firstDelayMillis * 2 ** (this.#count - 1), maxDelayMillis)
  }
}

/**
 * Returns the error of Postgres that is err or one of its causes, since an ORM can wrap it. It goes by the fields: instanceof fails
 * if a project has two copies of pg.
 * @param {unknown} err
 * @returns {{ code?: unknown, constraint?: unknown } | undefined}
 */
export function findPostgresError(err) {
  if (!(err instanceof Error)) return undefined
  return 'severity' in err && 'code' in err ? err : findPostgresError(err.cause)
}

/**
 * @param {unknown} err
 * @param {string[]} codes SQLSTATEs
 */
export function hasCode(err, ...codes) {
  return codes.includes(String(findPostgresError(err)?.code))
}

/**
 * Reports whether the handler or the claim has said that the event can never be handled.
 * @param {unknown} err
 * @returns {boolean}
 */
export function isMalformed(err) {
  const unusableID = '22I01' // inbox.sql raises it
  return err instanceof Malformed || hasCode(err, unusableID) || (err instanceof Error && isMalformed(err.cause))
}

// Matches the SQLSTATEs of invalid data, of violated constraints, and of values that are too large.
const rejectionCodes = /^(22|23|54)/

/**
 * Reports whether Postgres has refused a value, as opposed to being down, locked or not yet migrated.
 * @param {unknown} err
 */
function isRejection(err) {
  const { code, constraint } = findPostgresError(err) ?? {}
  const lacksPartition = code === '23514' && !constraint
  const isSequenceExhausted = code === '2200H'
  return rejectionCodes.test(String(code)) && !lacksPartition && !isSequenceExhausted
}

/**
 * @param {unknown} err
 * @returns {string}
 */
export function describeError(err) {
  return err instanceof Error && err.cause ? `${String(err)}: ${describeError(err.cause)}` : String(err)
}
