/** @import * as API from './types.js' */
/** @import { Settings } from './settings.js' */
const { useConnection } = require('./database.js')
const { FatalError, hasCode } = require('./failure.js')
const { installSQL } = require('./sql.js')

// The oldest version of inbox.sql that this package works with.
const sqlVersion = 2

// SQLSTATEs
const undefinedFunction = '42883'
const undefinedTable = '42P01'
const undefinedType = '42704'
const undefinedSchema = '3F000'
const insufficientPrivilege = '42501'

/** @type {typeof API.install} */
const install = async (db, schema = '') => {
  try {
    // There is no timeout, since an index of a large table takes a while.
    await useConnection(db, undefined, async (tx) => {
      // Read committed lets this transaction see an installation that another process commits while this one waits for the lock.
      await tx.query('begin isolation level read committed')
      await tx.query("select set_config('inbox.schema', $1, true)", [schema])
      await tx.query(installSQL)
      await tx.query('commit')
    })
  } catch (err) {
    throw hasCode(err, insufficientPrivilege) ? new Error("install the inbox once as the database's owner", { cause: err }) : err
  }
}

/**
 * Throws a FatalError if the inbox's SQL is missing or too old.
 * @template T
 * @param {Settings<T>} settings
 */
async function checkSQL(settings) {
  const { db, schema } = settings.inbox
  const sql = `select ${settings.qualify('inbox_version')}() as version`
  const { rows } = await useConnection(db, settings.timeoutMillis, (connection) => connection.query(sql)).catch((/** @type {unknown} */ err) => {
    throw isUninstalled(err) ? new FatalError(`the inbox's SQL is not installed: ${adviseInstall(schema)}`) : explain(err, schema)
  })
  const version = Number(rows[0].version)
  if (version < sqlVersion) throw new FatalError(`the inbox's SQL has version ${version}, and this library needs ${sqlVersion}: ${adviseInstall(schema)}`)
}

/**
 * Reports whether an error from one of the inbox's functions says that a part of the inbox is missing.
 * @param {unknown} err
 */
function isUninstalled(err) {
  return hasCode(err, undefinedFunction, undefinedSchema, undefinedTable, undefinedType)
}

/**
 * Adds the remedy to an error from one of the inbox's functions.
 * @param {unknown} err
 * @param {string | undefined} schema
 */
function explain(err, schema) {
  if (isUninstalled(err)) return new Error(adviseInstall(schema), { cause: err })
  if (!hasCode(err, insufficientPrivilege)) return err
  return new Error("the role needs USAGE on the inbox's schema; SELECT, INSERT and UPDATE on inbox, inbox_leases, inbox_durables, " +
    'inbox_subjects, inbox_announcements, inbox_places, inbox_failures, inbox_marks and dead_letters; and DELETE on the last five', { cause: err })
}

/** @param {string | undefined} schema */
function adviseInstall(schema) {
  if (!schema) return "as the database's owner, call install(db), or run this package's inbox.sql"
  return `as the database's owner, call install(db, ${JSON.stringify(schema)}), or run this package's inbox.sql with the setting inbox.schema`
}

exports.checkSQL = checkSQL
exports.explain = explain
exports.install = install
exports.isUninstalled = isUninstalled
