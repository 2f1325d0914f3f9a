/** @import { Msg } from '@nats-io/transport-node' */
/** @import { Message } from './core/types.js' */
/** @import { Outcome } from './types.js' */
const { FatalError } = require('./failure.js')

/**
 * Reads a delivery. Its reply subject is $JS.ACK.stream.durable.count.sequence.delivery.time.pending. Newer servers can put a domain
 * and an account before the stream.
 * @param {Msg} msg
 * @returns {Message | undefined} undefined if it isn't from JetStream
 */
function toMessage(msg) {
  const oldLength = 9
  const reply = msg.reply ?? ''
  const tokens = reply.split('.')
  if (tokens.length < oldLength) return undefined
  const [sequence, delivery, storedAt] = tokens.slice(tokens.length > oldLength ? 7 : 5)
  const payload = Buffer.from(msg.data.buffer, msg.data.byteOffset, msg.data.byteLength)
  return { sequence: Number(sequence), delivery: Number(delivery), storedAt, subject: msg.subject, reply, headers: readHeaders(msg), payload }
}

/**
 * Returns the headers as the SQL functions take them. It reads private fields of nats.js, since msg.headers trims values, replaces bytes
 * that aren't UTF-8, and throws at some names.
 * @param {Msg} msg
 */
function readHeaders(msg) {
  const { _rdata: bytes, _msg: args } = /** @type {{ _rdata?: Uint8Array, _msg?: { hdr?: number } }} */ (msg)
  if (args?.hdr === undefined) throw new FatalError("this version of nats.js hides a message's bytes: install @nats-io/transport-node 3.4")
  if (!bytes || args.hdr <= 0) return Buffer.alloc(0)
  // In latin1, each byte is one character. The first line has the protocol's version.
  const [, ...lines] = Buffer.from(bytes.buffer, bytes.byteOffset, args.hdr).toString('latin1').split(/\r?\n/)
  return Buffer.from(lines.filter((line) => line.indexOf(':') > 0).map((line) => `${line.replace(/:[ \t]*/, ': ')}\n`).join(''), 'latin1')
}

/**
 * Returns an event without its payload. Its key is provisional: the claim sets the one that the inbox has recorded.
 * @param {string} subject
 * @param {Buffer} headers
 * @returns {Outcome['event']}
 */
function newEvent(subject, headers) {
  /** @type {Map<string, string[]>} */
  const values = new Map()
  for (const line of headers.toString().split('\n').slice(0, -1)) {
    const end = line.indexOf(': ')
    const name = line.slice(0, end)
    values.set(name, [...values.get(name) ?? [], line.slice(end + 2)])
  }
  const get = (/** @type {string} */ name) => values.get(name)?.[0] ?? ''
  return {
    source: get('ce-source') || get('Outbox-Origin-Id'),
    id: get('ce-id'),
    version: get('Outbox-Version'),
    type: get('ce-type'),
    traceparent: get('traceparent'),
    header: Object.fromEntries(values),
    subject,
  }
}

exports.newEvent = newEvent
exports.toMessage = toMessage
