// nats.js 3 has no public way to do these two things. Each still works, less well, if a release renames the private fields.
/** @import { ConsumerMessages, JsMsg } from '@nats-io/jetstream' */

/**
 * Ends a pull, and waits for the messages that are on their way. stop() alone drops those, and they come again only after ack_wait.
 * @param {ConsumerMessages} pull
 */
export async function drainPull(pull) {
  const { sub } = /** @type {{ sub?: { drain?: () => Promise<void> } }} */ (pull)
  await sub?.drain?.().catch(() => {}) // it has ended already
}

/**
 * Returns the block of headers as NATS has sent it. msg.headers has U+FFFD in place of bytes that aren't UTF-8.
 * @param {JsMsg} msg
 * @returns {Buffer | undefined}
 */
export function findRawHeaders(msg) {
  const core = /** @type {{ msg?: { _rdata?: Uint8Array, _msg?: { hdr?: number } } }} */ (msg).msg
  const length = core?._msg?.hdr ?? 0
  return core?._rdata && length > 0 ? Buffer.from(core._rdata.subarray(0, length)) : undefined
}
