/** @import { Msg } from '@nats-io/transport-node' */
/** @import { Message } from './core/types.js' */
/** @import { Event, Inbox, Outcome } from './types.js' */
const { describeError, FatalError, Malformed } = require('./failure.js')

const textDecoder = new TextDecoder()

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
  const headers = readHeaders(msg)
  return { sequence: Number(sequence), delivery: Number(delivery), storedAt, subject: msg.subject, reply, headers, payload, key: '', row: '' }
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

/**
 * Returns the id of an event's row, as the SQL function inbox_parse finds it.
 * @param {Outcome['event']} event
 */
function findRowID({ id, version, header }) {
  if (id) return id
  const messageID = header['Outbox-Id']?.[0] || header['Nats-Msg-Id']?.[0] || ''
  const run = header['Outbox-Replay']?.[0]
  if (run) return messageID.endsWith(`:${run}`) ? messageID.slice(0, -run.length - 1) : messageID
  return version ? messageID.replace(/:sweep-[0-9a-z]{1,11}$/, '') : messageID
}

/**
 * Decodes an event's payload. It throws Malformed if that fails.
 * @template T
 * @param {Pick<Inbox<T>, 'decode'>} inbox
 * @param {{ event: Outcome['event'], payload: Buffer }} item
 * @returns {Event<T>}
 */
function decodeEvent({ decode }, { event, payload }) {
  try {
    return { ...event, data: decode ? decode(payload, event) : JSON.parse(textDecoder.decode(payload)) }
  } catch (err) {
    throw new Malformed(describeError(err))
  }
}

exports.decodeEvent = decodeEvent
exports.findRowID = findRowID
exports.newEvent = newEvent
exports.toMessage = toMessage
