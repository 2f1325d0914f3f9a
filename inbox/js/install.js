/** @import * as API from './types.js' */
/** @import { Pool } from 'pg' */
/** @import { Database } from './internal.js' */
const { useConnection } = require('./connection.js')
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

// Lets a transaction see what another process commits while this one waits for a lock.
const readCommittedSQL = 'set transaction isolation level read committed'
// An index of a large table takes a while, and an ORM can have a short limit of its own.
const installTimeoutMillis = 24 * 60 * 60 * 1000

/** @type {typeof API.install} */
const install = async (db, schema = '') => {
  try {
    await ('transact' in db ? installWithAdapter(db, schema) : installWithPool(db, schema))
  } catch (err) {
    throw hasCode(err, insufficientPrivilege) ? new Error("install the inbox once as the database's owner", { cause: err }) : err
  }
}

/**
 * @param {Pool} db
 * @param {string} schema
 */
function installWithPool(db, schema) {
  return useConnection(db, undefined, async (tx) => {
    await tx.query(`begin; ${readCommittedSQL}`)
    await tx.query("select set_config('inbox.schema', $1, true)", [schema])
    await tx.query(installSQL)
    await tx.query('commit')
  })
}

/**
 * Passes the SQL as a parameter, since some ORMs rewrite the dollar signs of a statement.
 * @template Tx
 * @param {API.Adapter<Tx>} adapter
 * @param {string} schema
 */
function installWithAdapter(adapter, schema) {
  return adapter.transact(async (tx) => {
    await adapter.query(readCommittedSQL, [], tx)
    await adapter.query("select set_config('inbox.schema', $1, true), length(set_config('inbox.sql', $2, true))", [schema, installSQL], tx)
    await adapter.query("do 'begin execute current_setting(''inbox.sql''); end'", [], tx)
  }, installTimeoutMillis)
}

/**
 * Throws a FatalError if the inbox's SQL is missing or too old.
 * @param {Database} database
 * @param {string | undefined} schema
 */
async function checkSQL(database, schema) {
  const version = await database.call('inbox_version', []).then(Number, (/** @type {unknown} */ err) => {
    throw isUninstalled(err) ? new FatalError(`the inbox's SQL is not installed, or too old: ${adviseInstall(schema)}`) : err
  })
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
exports.readCommittedSQL = readCommittedSQL
