/** @import { Consumer } from '@nats-io/jetstream' */
/** @import { NatsConnection } from '@nats-io/transport-node' */
/** @import { Settings } from './settings.js' */
import { AckPolicy, DeliverPolicy, JetStreamApiCodes, JetStreamApiError, jetstream, jetstreamManager } from '@nats-io/jetstream'

const nanosPerMilli = 1e6

/**
 * Creates or updates the durable consumer. An existing one keeps its starting point, since an operator may have chosen it.
 * @template T
 * @param {NatsConnection} nc
 * @param {Settings<T>} settings
 * @returns {Promise<Consumer>}
 */
export async function openDurable(nc, settings) {
  const { inbox } = settings
  const subject = inbox.subject ?? ''
  const name = inbox.durable ?? inbox.name
  const filter = { filter_subject: subject || undefined, filter_subjects: undefined }
  const limits = {
    ack_policy: AckPolicy.Explicit,
    ack_wait: (settings.timeoutMillis + 1000) * nanosPerMilli,
    backoff: undefined, // it would replace ack_wait
    // The next batch arrives during this one. Without batches, the limit is 1, which the example inbox of 1.1.0 relies on.
    max_ack_pending: 2 * settings.batch - 1,
    max_deliver: -1, // with a limit, an outage would lose events
  }
  const { consumers } = await jetstreamManager(nc, { checkAPI: false }) // the check would need another permission
  const { config, ack_floor: ackFloor } = await consumers.info(inbox.stream, name).catch((/** @type {unknown} */ err) => {
    if (!isMissing(err)) throw err
    const start = inbox.from && { deliver_policy: DeliverPolicy.StartTime, opt_start_time: inbox.from.toISOString() }
    return consumers.add(inbox.stream, { durable_name: name, ...filter, ...limits, ...start })
  }).catch((/** @type {unknown} */ err) => {
    throw new Error(`consumer ${name} of stream ${inbox.stream}: ${String(err)}`, { cause: err })
  })
  const filters = config.filter_subjects ?? [config.filter_subject ?? '']
  const keepsFilters = filters.includes(subject)
  if (!keepsFilters) {
    settings.log('warn', "replacing the durable consumer's filter: it keeps its position, and skips the events that don't match",
      { old: filters.join(), new: subject, handledUpTo: ackFloor.stream_seq })
  }
  await consumers.update(inbox.stream, name, keepsFilters ? limits : { ...filter, ...limits })
  return jetstream(nc).consumers.get(inbox.stream, name)
}

/**
 * Reports whether the error says that the stream or the durable consumer doesn't exist.
 * @param {unknown} err
 */
export function isMissing(err) {
  return err instanceof JetStreamApiError && (err.code === JetStreamApiCodes.ConsumerNotFound || err.code === JetStreamApiCodes.StreamNotFound)
}
