/** @import { Pool, PoolClient } from 'pg' */

/**
 * Runs work on a connection of the pool. After an error or the timeout, it closes that connection. That rolls back, even if Postgres
 * doesn't answer, and makes each later query of work fail.
 * @template R
 * @param {Pool} db
 * @param {number | undefined} timeoutMillis
 * @param {(connection: PoolClient) => Promise<R>} work
 * @returns {Promise<R>}
 */
export async function useConnection(db, timeoutMillis, work) {
  /** @type {NodeJS.Timeout | undefined} */
  let timer
  /** @type {Promise<never>} */
  const timeout = new Promise((_, reject) => {
    if (timeoutMillis) timer = setTimeout(() => reject(new Error(`timeout after ${timeoutMillis} ms`)), timeoutMillis)
  })
  const ignore = () => {}
  const connecting = db.connect().then((connection) => {
    const { release } = connection // the pool sets a new one at each use
    connection.release = ignore // some query builders call it after each query
    return { connection, release }
  })
  try {
    const { connection, release } = await Promise.race([connecting, timeout])
    connection.on('error', ignore) // without a listener, a lost connection ends the process. The next query fails instead
    const result = await Promise.race([work(connection), timeout])
    connection.off('error', ignore)
    release()
    return result
  } catch (err) {
    connecting.then(({ release }) => release(true), ignore)
    throw err
  } finally {
    clearTimeout(timer)
  }
}
