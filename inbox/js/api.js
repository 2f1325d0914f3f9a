// This file speaks JetStream's protocol itself. The SQL gets and returns its JSON as it is, so no member of a config is lost. And the
// pulls of nats.js throw at a header that they can't parse.
/** @import { Msg, NatsConnection, Subscription } from '@nats-io/transport-node' */
/** @import { Message, Pull, State } from './core/types.js' */
/** @import { Info, StreamInfo } from './internal.js' */
const { randomUUID } = require('node:crypto')
const { limitTime } = require('./connection.js')

// Limits each request to JetStream's API.
const requestTimeoutMillis = 5_000
const nanosPerMilli = 1e6
// Limits the removed messages whose sequences NATS is asked to list. It lists them all in one answer.
const maxListedGaps = 1_000_000

// JetStream's error codes.
const noLeader = 10008
const consumerNotFound = 10014
const streamNotFound = 10059

// NatsError is an error of NATS, as opposed to one of Postgres.
class NatsError extends Error {
  /**
   * @param {string} message
   * @param {{ cause?: unknown, code?: number }} [options] code is one of JetStream's error codes
   */
  constructor(message, options = {}) {
    super(message, options)
    this.code = options.code
  }

  // True if the stream or the durable consumer doesn't exist.
  get isMissing() {
    return this.code === consumerNotFound || this.code === streamNotFound
  }
}

// StreamAPI is JetStream's API for one durable consumer.
class StreamAPI {
  #nc
  #prefix
  #stream
  #names

  /**
   * @param {NatsConnection} nc
   * @param {string} prefix begins each subject of the API, and ends with a dot
   * @param {string} stream
   * @param {string} durable
   */
  constructor(nc, prefix, stream, durable) {
    if ('jetstream' in nc) throw new TypeError('this connection is from the package nats 2: connect with @nats-io/transport-node 3')
    this.#nc = nc
    this.#prefix = prefix
    this.#stream = stream
    this.#names = `${stream}.${durable}`
  }

  /**
   * Returns the JSON of the answer, or throws a NatsError. It stays text, since JavaScript would round the large numbers of a config.
   * @param {string} api
   * @param {string} [body]
   */
  async request(api, body) {
    const subject = this.#prefix + api
    const answer = await this.#nc.request(subject, body, { timeout: requestTimeoutMillis }).catch((/** @type {unknown} */ cause) => {
      throw new NatsError(subject, { cause })
    })
    /** @type {{ error?: { err_code: number, description: string } }} */
    const { error } = answer.json()
    if (error) throw new NatsError(`${subject}: ${error.description}`, { code: error.err_code })
    return answer.string()
  }

  // Returns the JSON of the durable consumer's info, which is null if it doesn't exist.
  async readDurable() {
    return this.request(`CONSUMER.INFO.${this.#names}`).catch((/** @type {unknown} */ err) => {
      if (err instanceof NatsError && err.code === consumerNotFound) return 'null'
      throw err
    })
  }

  /**
   * @param {boolean} withGaps
   * @returns {Promise<StreamInfo>}
   */
  async #readStream(withGaps) {
    return JSON.parse(await this.request(`STREAM.INFO.${this.#stream}`, JSON.stringify({ deleted_details: withGaps })))
  }

  /**
   * Returns how many removed messages NATS may list. A leaf node cuts its link at an answer above max_payload.
   * @param {StreamInfo} info
   */
  #countListableGaps(info) {
    if (!this.#isBehindLeaf(info)) return maxListedGaps
    const bytesPerGap = String(info.state.last_seq).length + 1
    const room = (this.#nc.info?.max_payload ?? 0) * 7 / 8 // The rest is for the stream's other details, and for new gaps.
    return Math.min(maxListedGaps, Math.floor(room / bytesPerGap))
  }

  /**
   * Reports whether the stream is in another domain, or the connected server is a lone one without JetStream.
   * @param {StreamInfo} info
   */
  #isBehindLeaf(info) {
    /** @type {{ cluster?: string, jetstream?: boolean, domain?: string }} */
    const server = this.#nc.info ?? {}
    if (server.cluster && info.cluster?.name === server.cluster) return false
    return info.domain !== server.domain || (!server.cluster && !server.jetstream)
  }

  /**
   * Acknowledges the sequences in a range that the stream no longer has. That can't lose an event.
   * @param {number} first
   * @param {number} last
   */
  async ackRemoved(first, last) {
    const info = await this.#readStream(false)
    const count = info.state.num_deleted ?? 0
    if (count === 0) return
    const limit = this.#countListableGaps(info)
    if (count > limit) throw new Error(`events wait: the stream has ${count} removed messages, and only ${limit} fit into an answer of NATS`)
    const { deleted = [] } = (await this.#readStream(true)).state
    for (const sequence of deleted) {
      if (first <= sequence && sequence <= last) this.#nc.publish(`$JS.ACK.${this.#names}.1.${sequence}.1.0.0`, '+ACK')
    }
  }

  /** @param {(msg: Msg) => void} receive */
  subscribe(receive) {
    const { options } = /** @type {{ options?: { inboxPrefix?: string } }} */ (this.#nc)
    // If NATS denies the subscription, the connection's status says so.
    return this.#nc.subscribe(`${options?.inboxPrefix || '_INBOX'}.${randomUUID()}`, { callback: (err, msg) => void (err || receive(msg)) })
  }

  /**
   * @param {Subscription} subscription gets the messages
   * @param {Pull} pull
   */
  pull(subscription, { count, expiryMillis }) {
    const body = JSON.stringify({ batch: count, expires: Math.floor(expiryMillis * nanosPerMilli) })
    this.#nc.publish(`${this.#prefix}CONSUMER.MSG.NEXT.${this.#names}`, body, { reply: subscription.getSubject() })
  }

  /**
   * Sends an answer for each message. If one is lost, the message comes again.
   * @param {Message[]} messages
   * @param {'+ACK' | '-NAK' | '+WPI'} answer
   */
  answer(messages, answer) {
    if (this.#nc.isClosed() || this.#nc.isDraining()) return // it would throw
    for (const { reply } of messages) this.#nc.publish(reply, answer)
  }

  /**
   * Waits until NATS has all that was sent, but not for long.
   * @param {number} timeoutMillis
   */
  async flush(timeoutMillis) {
    await limitTime(this.#nc.flush(), timeoutMillis, () => 'timeout').catch(() => {})
  }
}

/**
 * @param {Info} info
 * @returns {State}
 */
function toState(info) {
  return {
    newest: info.delivered.stream_seq,
    deliveries: info.delivered.consumer_seq,
    floor: info.ack_floor.stream_seq,
    deliveryFloor: info.ack_floor.consumer_seq,
    unacknowledged: info.num_ack_pending,
  }
}

exports.consumerNotFound = consumerNotFound
exports.nanosPerMilli = nanosPerMilli
exports.NatsError = NatsError
exports.noLeader = noLeader
exports.requestTimeoutMillis = requestTimeoutMillis
exports.StreamAPI = StreamAPI
exports.toState = toState
