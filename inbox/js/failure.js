/** @import { Failure } from './core/types.js' */

const transactionEnded = 'the handler must not end its transaction, or ignore the error of a query'

class Malformed extends Error {}

// FatalError is an error that waiting won't end.
class FatalError extends Error {}

// These SQLSTATEs are raised by inbox.sql.
const unusableID = '22I01'
const setAside = '22I02'
const unlinked = '55I01'

/**
 * Returns an error and its chain of causes. It goes by the fields: instanceof fails in Jest, and if a project has two copies of pg.
 * @param {unknown} err
 * @returns {Record<string, unknown>[]}
 */
function listCauses(err) {
  /** @type {Set<Record<string, unknown>>} */
  const causes = new Set()
  let next = /** @type {Record<string, unknown> | null | undefined} */ (err)
  while (typeof next === 'object' && next !== null && !causes.has(next)) {
    causes.add(next)
    next = /** @type {typeof next} */ (next.cause)
  }
  return [...causes]
}

/**
 * Returns the error of Postgres that is err or one of its causes, since an ORM can wrap it.
 * @param {unknown} err
 */
function findPostgresError(err) {
  return listCauses(err).find((cause) => 'severity' in cause && 'code' in cause)
}

/**
 * @param {unknown} err
 * @param {string[]} codes SQLSTATEs
 */
function hasCode(err, ...codes) {
  return codes.includes(String(findPostgresError(err)?.code))
}

/**
 * Says why an attempt has failed.
 * @param {unknown} err
 * @returns {Failure}
 */
function classifyFailure(err) {
  if (hasCode(err, unlinked)) return 'unlinked'
  if (listCauses(err).some((cause) => cause instanceof Malformed) || hasCode(err, unusableID, setAside)) return 'malformed'
  return isRejection(err) ? 'rejected' : 'transient'
}

// Matches the SQLSTATEs of invalid data, of violated constraints, and of values that are too large.
const rejectionCodes = /^(22|23|54)/

/**
 * Reports whether Postgres has refused a value, as opposed to being down, locked or not yet migrated.
 * @param {unknown} err
 */
function isRejection(err) {
  const { code, constraint, routine } = findPostgresError(err) ?? {}
  if (routine === 'pq_getmsgend') return true // the text of the statement has a NUL
  const lacksPartition = code === '23514' && !constraint
  const isSequenceExhausted = code === '2200H'
  return rejectionCodes.test(String(code)) && !lacksPartition && !isSequenceExhausted
}

/** @param {unknown} err */
function describeError(err) {
  return listCauses(err).map(String).join(': ') || String(err)
}

exports.classifyFailure = classifyFailure
exports.describeError = describeError
exports.FatalError = FatalError
exports.hasCode = hasCode
exports.Malformed = Malformed
exports.transactionEnded = transactionEnded
