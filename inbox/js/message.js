/** @import { JsMsg } from '@nats-io/jetstream' */
/** @import { Event, Outcome } from './types.js' */
import { Malformed } from './failure.js'
import { findRawHeaders } from './internals.js'

/**
 * A message from the stream or from a dead letter. Its payload isn't parsed yet, and its claim sets the key.
 * @typedef {{ event: Outcome['event'], payload: Uint8Array }} Message
 */

const decoder = new TextDecoder()

/**
 * @param {string} subject
 * @param {Record<string, string[] | undefined>} header
 * @param {Uint8Array} payload
 * @returns {Message}
 */
export function newMessage(subject, header, payload) {
  const get = (/** @type {string} */ name) => header[name]?.[0] ?? ''
  return { event: { source: '', id: get('ce-id'), version: '', type: get('ce-type'), traceparent: get('traceparent'), header, subject }, payload }
}

/**
 * @template T
 * @param {Message} message
 * @returns {Event<T>}
 */
export function parseEvent({ event, payload }) {
  try {
    return { ...event, data: JSON.parse(decoder.decode(payload)) }
  } catch (err) {
    throw new Malformed(String(err))
  }
}

/**
 * Returns the headers as the SQL functions take them.
 * @param {JsMsg} msg
 * @returns {Buffer}
 */
export function formatHeaders(msg) {
  let lines = ''
  for (const [name, values] of msg.headers ?? []) {
    for (const value of values) lines += `${name}: ${value}\n`
  }
  const raw = lines.includes('\uFFFD') && findRawHeaders(msg)
  if (!raw) return Buffer.from(lines)
  // In latin1, each byte is one character. The first line has the protocol's version.
  const rawLines = raw.toString('latin1').split('\r\n').slice(1).map((line) => line.replace(/:[ \t]*/, ': '))
  return Buffer.from(rawLines.join('\n'), 'latin1')
}
