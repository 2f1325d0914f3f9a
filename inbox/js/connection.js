/** @import { Pool, PoolClient } from 'pg' */

const ignore = () => {}

/**
 * Returns the result of a promise, or rejects after the timeout.
 * @template R
 * @param {Promise<R>} promise
 * @param {number | undefined} timeoutMillis
 * @param {() => string} describeTimeout
 * @returns {Promise<R>}
 */
function limitTime(promise, timeoutMillis, describeTimeout) {
  if (!timeoutMillis) return promise
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => reject(new Error(describeTimeout())), timeoutMillis)
    promise.then(resolve, reject).finally(() => clearTimeout(timer))
  })
}

/**
 * Takes a connection from the pool. That wait has a timeout of its own, so that a busy pool doesn't use up a handler's time.
 * @param {Pool} db
 * @param {number | undefined} timeoutMillis
 */
async function acquire(db, timeoutMillis) {
  const connecting = db.connect()
  try {
    return await limitTime(connecting, timeoutMillis, () => db.waitingCount > 0
      ? `all ${db.totalCount} connections of the pool were in use for ${timeoutMillis} ms: raise its option max`
      : `can't connect to Postgres within ${timeoutMillis} ms`)
  } catch (err) {
    connecting.then((connection) => connection.release(), ignore)
    throw err
  }
}

/**
 * Runs work on a connection of the pool. After an error or the timeout, it closes that connection. That rolls back, even if Postgres
 * doesn't answer, and makes each later query of work fail.
 * @template R
 * @param {Pool} db
 * @param {number | undefined} timeoutMillis
 * @param {(connection: PoolClient) => Promise<R>} work
 * @returns {Promise<R>}
 */
async function useConnection(db, timeoutMillis, work) {
  const connection = await acquire(db, timeoutMillis)
  connection.on('error', ignore) // without a listener, a lost connection ends the process. The next query fails instead
  try {
    const result = await limitTime(work(connection), timeoutMillis, () => `timeout after ${timeoutMillis} ms`)
    connection.off('error', ignore)
    connection.release()
    return result
  } catch (err) {
    connection.release(true)
    throw err
  }
}

exports.limitTime = limitTime
exports.useConnection = useConnection
