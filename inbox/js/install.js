/** @import * as API from './types.js' */
/** @import { Settings } from './settings.js' */
import { readFile } from 'node:fs/promises'
import { useConnection } from './database.js'
import { hasCode } from './failure.js'

// The oldest version of inbox.sql that this package works with.
const sqlVersion = 1

// SQLSTATEs
const undefinedFunction = '42883'
const undefinedTable = '42P01'
const undefinedSchema = '3F000'
const insufficientPrivilege = '42501'

/** @type {typeof API.install} */
export const install = async (db, schema = '') => {
  const sql = await readFile(new URL('../inbox.sql', import.meta.url), 'utf8')
  try {
    // There is no timeout, since an index of a large table takes a while.
    await useConnection(db, undefined, async (tx) => {
      // Read committed lets this transaction see an installation that another process commits while this one waits for the lock.
      await tx.query('begin isolation level read committed')
      await tx.query("select set_config('inbox.schema', $1, true)", [schema])
      await tx.query(sql)
      await tx.query('commit')
    })
  } catch (err) {
    throw hasCode(err, insufficientPrivilege) ? new Error("install the inbox once as the database's owner", { cause: err }) : err
  }
}

/**
 * Throws if the inbox's SQL is missing or too old. An outage is left to the next statement.
 * @template T
 * @param {Settings<T>} settings
 */
export async function checkSQL(settings) {
  let version = sqlVersion
  try {
    const { rows } = await useConnection(settings.inbox.db, settings.timeoutMillis, (db) => db.query(`select ${settings.qualify('inbox_version')}() as version`))
    version = Number(rows[0].version)
  } catch (err) {
    if (hasCode(err, undefinedFunction, undefinedSchema)) throw new Error(`the inbox's SQL is not installed: ${adviseInstall(settings.inbox.schema)}`)
  }
  if (version < sqlVersion) {
    throw new Error(`the inbox's SQL has version ${version}, and this library needs ${sqlVersion}: ${adviseInstall(settings.inbox.schema)}`)
  }
}

/**
 * Adds the remedy to an error from one of the inbox's functions.
 * @param {unknown} err
 * @param {string | undefined} schema
 */
export function explain(err, schema) {
  if (hasCode(err, undefinedFunction, undefinedSchema, undefinedTable)) return new Error(adviseInstall(schema), { cause: err })
  if (!hasCode(err, insufficientPrivilege)) return err
  return new Error("the role needs USAGE on the inbox's schema; SELECT, INSERT and UPDATE on inbox, inbox_leases and dead_letters; " +
    'and DELETE on dead_letters', { cause: err })
}

/** @param {string | undefined} schema */
function adviseInstall(schema) {
  if (!schema) return "as the database's owner, call install(db), or run this package's inbox.sql"
  return `as the database's owner, call install(db, ${JSON.stringify(schema)}), or run this package's inbox.sql with the setting inbox.schema`
}
