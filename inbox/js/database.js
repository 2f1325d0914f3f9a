/** @import { Pool, PoolClient } from 'pg' */
/** @import { Settings } from './settings.js' */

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
  const connecting = db.connect()
  try {
    const connection = await Promise.race([connecting, timeout])
    connection.on('error', ignore) // without a listener, a lost connection ends the process. The next query fails instead
    const result = await Promise.race([work(connection), timeout])
    connection.off('error', ignore)
    connection.release()
    return result
  } catch (err) {
    connecting.then((connection) => connection.release(true), ignore)
    throw err
  } finally {
    clearTimeout(timer)
  }
}

/**
 * Commits if work succeeds within the timeout.
 * @template T
 * @param {Settings<T>} settings
 * @param {(tx: PoolClient) => Promise<unknown>} work
 */
export async function runTransaction(settings, work) {
  await useConnection(settings.inbox.db, settings.timeoutMillis, async (tx) => {
    await tx.query(`begin; select ${settings.qualify('inbox_limit')}(${settings.timeoutMillis})`)
    await work(tx)
    const end = await tx.query('commit')
    if (end.command !== 'COMMIT') throw new Error('the transaction was rolled back: a query has failed, and the handler has ignored the error')
  })
}
