/** @import { PoolClient } from 'pg' */
/** @import { Settings } from './settings.js' */
import { useConnection } from './database.js'
import { hasCode, transactionEnded } from './failure.js'
import { explain } from './install.js'

// SQLSTATEs
const invalidCursorName = '34000'
const inFailedTransaction = '25P02'

/**
 * Commits if work succeeds within the timeout.
 * @template T, R
 * @param {Settings<T>} settings
 * @param {(tx: PoolClient, rows: R[]) => Promise<unknown>} work gets the rows of firstStatement
 * @param {string} [firstStatement] is sent together with the begin, which saves a round trip. It can't have parameters.
 */
export async function runTransaction(settings, work, firstStatement = '') {
  await useConnection(settings.inbox.db, settings.timeoutMillis, async (tx) => {
    // While the cursor is open, a commit fails. After a rollback it is gone, and so closing it fails.
    const begin = `begin; select ${settings.qualify('inbox_limit')}(${settings.timeoutMillis}); ` +
      `declare inbox_guard cursor with hold for select ${settings.qualify('inbox_refuse_commit')}()`
    await work(tx, await query(settings, tx, `${begin}; ${firstStatement}`))
    await tx.query('close inbox_guard; commit').catch((/** @type {unknown} */ err) => {
      throw hasCode(err, invalidCursorName, inFailedTransaction) ? new Error(transactionEnded, { cause: err }) : err
    })
  })
}

/**
 * Runs the inbox's own SQL, and returns the rows of its last statement.
 * @template T, R
 * @param {Settings<T>} settings
 * @param {PoolClient} tx
 * @param {string} sql
 * @param {unknown[]} [values]
 * @returns {Promise<R[]>}
 */
export async function query(settings, tx, sql, values) {
  try {
    const results = [await tx.query(sql, values)].flat() // pg returns an array for several statements
    return results[results.length - 1].rows
  } catch (err) {
    throw explain(err, settings.inbox.schema)
  }
}
