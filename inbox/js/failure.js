/** @import { Failure } from './core/types.js' */

const transactionEnded = 'the handler must not end its transaction, or ignore the error of a query without rolling back to a savepoint'

class Malformed extends Error {}

// FatalError is an error that waiting won't end.
class FatalError extends Error {}

// These SQLSTATEs are raised by inbox.sql.
const unusableID = '22I01'
const setAside = '22I02'
const unlinked = '55I01'

// Other SQLSTATEs
const checkViolation = '23514'
const sequenceExhausted = '2200H'
const invalidCursorName = '34000'
const inFailedTransaction = '25P02'

// The names of errors with which an ORM itself refuses a value.
const validationErrors = ['PrismaClientValidationError', 'SequelizeValidationError']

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
    const meta = /** @type {{ driverAdapterError?: unknown } | undefined} */ (next.meta)
    // TypeORM, Sequelize and Prisma have fields of their own for the cause.
    next = /** @type {typeof next} */ (next.cause ?? next.driverError ?? next.original ?? meta?.driverAdapterError)
  }
  return [...causes]
}

/**
 * Returns the error of Postgres that is err or one of its causes, since an ORM can wrap it.
 * @param {unknown} err
 */
function findPostgresError(err) {
  for (const cause of listCauses(err)) {
    if ('originalCode' in cause) { // Prisma's, which lacks the other fields
      const message = String(cause.originalMessage)
      return { code: cause.originalCode, hasConstraint: !/partition/i.test(message) || message.includes('check constraint'), routine: undefined }
    }
    if ('severity' in cause && 'code' in cause) return { code: cause.code, hasConstraint: Boolean(cause.constraint), routine: cause.routine }
  }
  return undefined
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
 * Reports whether Postgres or an ORM has refused a value, as opposed to Postgres being down, locked or not yet migrated.
 * @param {unknown} err
 */
function isRejection(err) {
  if (listCauses(err).some(({ name }) => validationErrors.includes(String(name)))) return true
  const { code, hasConstraint, routine } = findPostgresError(err) ?? {}
  if (routine === 'pq_getmsgend') return true // the text of the statement has a NUL
  const lacksPartition = code === checkViolation && !hasConstraint
  return rejectionCodes.test(String(code)) && !lacksPartition && code !== sequenceExhausted
}

/**
 * Wraps an error that shows that the handler has ended the transaction. It returns any other as it is.
 * @param {unknown} err
 */
function explainEnd(err) {
  return hasCode(err, invalidCursorName, inFailedTransaction) ? new Error(transactionEnded, { cause: err }) : err
}

/** @param {unknown} err */
function describeError(err) {
  // Some ORMs have a plain object as the cause, or repeat its message.
  const texts = listCauses(err).map((cause) => cause.toString === Object.prototype.toString ? String(cause.originalMessage ?? '') : String(cause))
  return texts.filter((text, i) => text && !texts[i - 1]?.includes(text)).join(': ') || String(err)
}

exports.classifyFailure = classifyFailure
exports.describeError = describeError
exports.explainEnd = explainEnd
exports.FatalError = FatalError
exports.hasCode = hasCode
exports.Malformed = Malformed
exports.transactionEnded = transactionEnded
