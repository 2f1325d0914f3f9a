/** @import { PoolClient } from 'pg' */
const { transactionEnded } = require('./failure.js')

/**
 * Calls use with the client as a handler gets it. Its queries fail once the transaction has ended, and once use has returned. Otherwise
 * they would commit by themselves, or run in another transaction on the same connection.
 * @param {PoolClient} client
 * @param {(tx: PoolClient) => Promise<void>} use
 */
async function guardTransaction(client, use) {
  /** @type {Error | undefined} */
  let refusal
  // pg sends a queued query as soon as the one before has ended, so this must run before pg's own listener.
  const closeIfEnded = (/** @type {{ status: string }} */ { status }) => {
    if (status !== 'I') return
    refusal = new Error(transactionEnded)
    client.connection.stream.destroy()
  }
  client.connection.prependListener('readyForQuery', closeIfEnded)
  const overrides = {
    query: (/** @type {unknown[]} */ ...args) => refusal ? refuseQuery(refusal, args) : Reflect.apply(client.query, client, args),
    release: () => {}, // some query builders call it after each query
  }
  try {
    await use(new Proxy(client, { get: (_, name) => name === 'query' || name === 'release' ? overrides[name] : Reflect.get(client, name) }))
    if (refusal) throw refusal
  } catch (err) {
    // If the handler has ended the transaction after an error, that error is the cause of the failure.
    throw refusal && err !== refusal ? new Error(transactionEnded, { cause: err }) : err
  } finally {
    client.connection.off('readyForQuery', closeIfEnded)
    refusal ??= lateQuery
  }
}

const lateQuery = new Error('the handler has run a query after it had returned: await every query')

/**
 * Fails a call of query in the way that its form expects.
 * @param {Error} refusal
 * @param {unknown[]} args
 */
function refuseQuery(refusal, args) {
  const callback = args.at(-1)
  if (typeof callback === 'function') return process.nextTick(callback, refusal)
  const isSubmittable = typeof args[0] === 'object' && args[0] !== null && 'submit' in args[0] // a cursor or a COPY
  if (isSubmittable) throw refusal
  return Promise.reject(refusal)
}

exports.guardTransaction = guardTransaction
