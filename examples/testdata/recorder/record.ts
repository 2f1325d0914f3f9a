// Runs a consumer with the settings that main.go lists.
import { connect } from '@nats-io/transport-node'
import { consume, type Event, type Inbox } from 'outbox-relay-inbox'
import { parseNatsURL } from './nats-url.js'

export const concurrency = Number(process.env.CONCURRENCY ?? 0)
export const timeoutMillis = Number(process.env.TIMEOUT_MILLIS ?? 0)

export function echo({ data, header, subject, type }: Event<unknown>): void {
  if (type === 'echo') console.log('echo', Buffer.from(JSON.stringify([subject, header.Odd, data])).toString('hex'))
}

export async function record<Tx>(work: Pick<Inbox<unknown, Tx>, 'db' | 'adapter' | 'handle' | 'handleBatch'>): Promise<void> {
  const nc = await connect({ ...parseNatsURL(process.env.NATS_URL), maxReconnectAttempts: -1, reconnectTimeWait: 100 })
  const keyHeader = process.env.KEY_HEADER
  const stop = new AbortController()
  process.once('SIGTERM', () => stop.abort())
  await consume<unknown, Tx>(nc, {
    name: 'recorder',
    stream: process.env.STREAM ?? 'EVENTS',
    subjects: process.env.ALL_SUBJECTS ? undefined : (process.env.SUBJECTS ?? 'events.order.placed').split(' '),
    domain: process.env.DOMAIN,
    from: process.env.FROM_NOW ? new Date() : undefined,
    key: keyHeader ? ({ header }) => header[keyHeader]?.[0] ?? '' : undefined,
    decode: process.env.DECODE_TEXT ? (payload) => ({ text: payload.toString() }) : undefined,
    schema: process.env.SCHEMA,
    batch: Number(process.env.BATCH ?? 0),
    concurrency,
    window: Number(process.env.WINDOW ?? 0),
    giveUpAfterMillis: Number(process.env.GIVE_UP_MILLIS ?? 0),
    timeoutMillis,
    ...work,
    onOutcome: process.env.QUIET ? undefined : ({ result, event }) => console.log('outcome', result, event.id),
  }, stop.signal)
  await nc.close()
}
