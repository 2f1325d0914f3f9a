// An inbox handles each event of a JetStream stream once, however often it is delivered. It records the event in the same
// transaction as the event's effect. It needs the tables inbox and dead_letters of examples/orders/tables.sql.
import {
  AckPolicy, DeliverPolicy, JetStreamApiCodes, JetStreamApiError, jetstream, jetstreamManager, type Consumer, type JsMsg,
} from '@nats-io/jetstream'
import { nanos, type NatsConnection } from '@nats-io/transport-node'
import pg, { type Pool, type PoolClient } from 'pg'

const defaultTimeoutMillis = 10_000
// How often consume checks the durable consumer, and looks for dead letters to retry.
const checkIntervalMillis = 5_000
// How many times in a row Postgres must reject an event's values before the event becomes a dead letter.
const maxRejections = 5
// A failed event comes again after the first delay. The delay doubles up to the maximum.
const firstDelayMillis = 100
const maxDelayMillis = 60_000

/** Says that an event can never be handled. If handle throws it, the event becomes a dead letter at once. */
export class Malformed extends Error {}

/** What handle gets. T is the type of the payload. */
export interface Event<T> {
  source: string // names the outbox, since those that share a stream can have the same ids
  id: string // the row's, the same each time the event comes
  version: string // differs for each content of a row that is reused; empty with OUTBOX_FOLLOW=inserts
  type: string // empty with OUTBOX_HEADERS=minimal
  data: T
  traceparent: string // empty: there is none
}

export interface Inbox<T> {
  name: string // in the table: consumers of several partitions share it
  durable?: string // name of the durable consumer; default: name
  stream: string
  subject: string // wildcards allowed
  from?: Date // a new durable consumer starts with the events stored since; default: with the oldest
  db: Pool
  /**
   * Does the work for an event, in the transaction that records it. After the timeout, every query on tx fails.
   * It must not commit or roll back, so don't use an ORM's transaction() on tx.
   */
  handle: (tx: PoolClient, event: Event<T>) => Promise<void>
  /** Limits each attempt at an event. The default is 10 s. If a process dies during an attempt, all events wait about that long. */
  timeoutMillis?: number
}

type Header = Record<string, string[] | undefined>

/** A message from the stream or from a dead letter. Its payload isn't parsed yet. */
interface Message {
  event: Omit<Event<unknown>, 'data'>
  isReplay: boolean
  sweptAt: number // the Unix time in seconds of the sweep that sent it; 0 for other messages
  header: Header
  payload: Uint8Array
}

/**
 * Handles events in the stream's order until the signal comes, and then finishes the current one. It logs outages and waits for their end.
 * It throws if the stream or the durable consumer is missing, or the connection is closed. Restart the service then.
 */
export async function consume<T>(nc: NatsConnection, inbox: Inbox<T>, signal: AbortSignal): Promise<void> {
  const durable = await openDurable(nc, inbox)
  void logServerErrors(nc)
  const messages = await durable.consume({ max_messages: 1, expires: checkIntervalMillis, abort_on_missing_resource: true })
  // Stopping drops a message that is on its way, and other processes would wait for its redelivery. So give it time to arrive.
  signal.addEventListener('abort', () => setTimeout(() => messages.stop(), 250))
  if (signal.aborted) messages.stop()
  console.log('consuming')
  const failures = new FailureStreak()
  let nextCheck = 0
  try {
    for await (const msg of addIdleTicks(messages)) {
      if (signal.aborted) messages.stop()
      if (msg) await handleMessage(inbox, msg, failures)
      if (msg && performance.now() < nextCheck) continue
      await checkDurable(durable)
      await retryDeadLetters(inbox, signal)
      nextCheck = performance.now() + checkIntervalMillis
    }
  } finally {
    messages.stop()
  }
  // The library ends without an error if the connection closes, as it does when NATS refuses the credentials.
  if (!signal.aborted) throw (nc.isClosed() && await nc.closed()) || new Error('the subscription has ended')
}

// addIdleTicks yields each message, and undefined whenever none has come for the check interval.
async function* addIdleTicks(messages: AsyncIterable<JsMsg>): AsyncGenerator<JsMsg | undefined> {
  const iterator = messages[Symbol.asyncIterator]()
  let next: Promise<IteratorResult<JsMsg, unknown>> | undefined
  while (true) {
    next ??= iterator.next()
    let timer: NodeJS.Timeout | undefined
    const tick = new Promise<undefined>((resolve) => {
      timer = setTimeout(resolve, checkIntervalMillis, undefined)
    })
    const result = await Promise.race([next, tick]).finally(() => clearTimeout(timer))
    if (result?.done) return
    if (result) next = undefined
    yield result?.value
  }
}

// openDurable creates or updates the durable consumer. An existing one keeps its starting point, since an operator may have chosen it.
// It also keeps its filters if inbox.subject is one of them.
async function openDurable<T>(nc: NatsConnection, inbox: Inbox<T>): Promise<Consumer> {
  const name = inbox.durable ?? inbox.name
  const filter = { filter_subject: inbox.subject, filter_subjects: undefined }
  const settings = {
    ack_policy: AckPolicy.Explicit,
    ack_wait: nanos((inbox.timeoutMillis || defaultTimeoutMillis) + 1000),
    backoff: undefined, // it would replace ack_wait
    max_ack_pending: 1, // one at a time: in order, however many processes run
    max_deliver: -1, // with a limit, an outage would lose events
  }
  const { consumers } = await jetstreamManager(nc)
  const { config } = await consumers.info(inbox.stream, name).catch((err: unknown) => {
    if (!isMissing(err)) throw err
    const start = inbox.from && { deliver_policy: DeliverPolicy.StartTime, opt_start_time: inbox.from.toISOString() }
    return consumers.add(inbox.stream, { durable_name: name, ...filter, ...settings, ...start })
  })
  const filters = config.filter_subjects ?? [config.filter_subject ?? '']
  const keepsFilters = filters.includes(inbox.subject)
  if (!keepsFilters) console.error("replacing the durable consumer's filter", filters, 'with', inbox.subject)
  await consumers.update(inbox.stream, name, keepsFilters ? settings : { ...filter, ...settings })
  return jetstream(nc).consumers.get(inbox.stream, name)
}

function isMissing(err: unknown): boolean {
  return err instanceof JetStreamApiError && (err.code === JetStreamApiCodes.ConsumerNotFound || err.code === JetStreamApiCodes.StreamNotFound)
}

// logServerErrors runs until the connection closes. A fetch that NATS doesn't permit is reported only here.
async function logServerErrors(nc: NatsConnection): Promise<void> {
  for await (const status of nc.status()) {
    if (status.type === 'error') console.error('NATS reports', String(status.error))
  }
}

// checkDurable throws the faults that need a restart, and logs the others. Without it, they can look like an idle stream.
async function checkDurable(durable: Consumer): Promise<void> {
  const info = await durable.info().catch((err: unknown) => {
    if (isMissing(err)) throw err
    console.error('waiting for NATS', String(err))
  })
  if (info?.paused) console.error('the durable consumer is paused')
  if (info && (info.config.max_ack_pending !== 1 || (info.config.max_deliver ?? -1) > 0)) {
    throw new Error(`consumer ${info.name}: its max_ack_pending or max_deliver was changed: restart this service, which resets them`)
  }
}

// FailureStreak counts the consecutive failures of one message that were of the same kind: rejections, or other errors.
// JetStream's count of deliveries can't be used for that, since an outage raises it, too.
class FailureStreak {
  sequence = 0
  isRejection = false
  count = 0

  add(msg: JsMsg, cause: unknown): void {
    const isSameKind = msg.seq === this.sequence && isRejection(cause) === this.isRejection
    this.count = isSameKind ? this.count + 1 : 1
    this.sequence = msg.seq
    this.isRejection = isRejection(cause)
  }
}

// isRejection reports whether Postgres has refused a value, as opposed to being down, locked or not yet migrated.
function isRejection(err: unknown): boolean {
  if (!(err instanceof pg.DatabaseError)) return err instanceof Error && isRejection(err.cause) // an ORM can wrap the error
  const lacksPartition = err.code === '23514' && !err.constraint
  const isSequenceExhausted = err.code === '2200H'
  return rejectionCodes.test(err.code ?? '') && !lacksPartition && !isSequenceExhausted
}

// rejectionCodes matches the SQLSTATEs of invalid data, of violated constraints, and of values that are too large.
const rejectionCodes = /^(22|23|54)/

// handleMessage acknowledges the message once its effect or its dead letter is committed. Otherwise it asks for the message again.
async function handleMessage<T>(inbox: Inbox<T>, msg: JsMsg, failures: FailureStreak): Promise<void> {
  const message = parseMessage(Object.fromEntries(msg.headers ?? []), msg.data)
  try {
    await handleOnce(inbox, message).catch((err: unknown) => {
      failures.add(msg, err)
      const isDeadLetter = err instanceof Malformed || (failures.isRejection && failures.count >= maxRejections)
      if (!isDeadLetter) throw err
      return saveDeadLetter(inbox, msg.subject, message, err)
    })
  } catch (err) {
    console.error('not handled yet', message.event.id, describeError(err))
    msg.nak(Math.min(firstDelayMillis * 2 ** (failures.count - 1), maxDelayMillis))
    return
  }
  await msg.ackAck().catch((err: unknown) => console.error('the ack may be lost: the event will be redelivered', message.event.id, describeError(err)))
}

// handleOnce records the event and calls the handler, in one transaction. For a repeat, it doesn't call the handler.
async function handleOnce<T>(inbox: Inbox<T>, message: Message): Promise<void> {
  let isNew = false
  await runTransaction(inbox, async (tx) => {
    isNew = await claimEvent(tx, inbox.name, message)
    if (isNew) await inbox.handle(tx, parseEvent<T>(message))
  })
  console.log('handled', message.event.id, isNew ? '' : 'again')
}

// claimEvent records the event, and reports whether it still needs handling: it is new, or it is a replay of a dead letter.
// In the second case, it deletes that dead letter.
async function claimEvent(tx: PoolClient, consumer: string, message: Message): Promise<boolean> {
  const isNew = await recordEvent(tx, consumer, message)
  if (isNew || !message.isReplay) return isNew
  const { source, id, version } = message.event
  const deleted = await tx.query(`delete from dead_letters where id =
    (select max(id) from dead_letters where (consumer, source, event_id, version) = ($1, $2, $3, $4))`, [consumer, source, id, version])
  return Boolean(deleted.rowCount)
}

// recordEvent writes the event to the inbox, and reports whether it is new. If another transaction is recording the same event, it waits.
async function recordEvent(tx: PoolClient, consumer: string, { event, sweptAt }: Message): Promise<boolean> {
  if (!event.id) throw new Malformed('it has no id')
  const values = [consumer, event.source, event.id, event.version, sweptAt]
  const inserted = await tx.query(recordVersionSQL, values)
  if (inserted.rowCount) return true
  if (!sweptAt) return false
  const { rows } = await tx.query<{ is_new: boolean }>(recordSweepSQL, values)
  return rows[0]?.is_new ?? false
}

// latestVersionSQL finds the version of this id that was handled last.
const latestVersionSQL = `with latest as (
  select version, swept_at, handled_at from inbox
  where (consumer, source, event_id) = ($1, $2, $3) and version <> '' order by handled_at desc limit 1)`

// recordVersionSQL inserts an unknown version. If no sweep has sent it, $5 is 0, and it takes swept_at from the latest version.
const recordVersionSQL = `${latestVersionSQL} insert into inbox (consumer, source, event_id, version, swept_at)
  values ($1, $2, $3, $4, case when $5::float8 = 0 and exists (select from latest) then (select swept_at from latest) else to_timestamp($5) end)
  on conflict do nothing`

// recordSweepSQL is for a known version that a sweep has sent. A row that goes from content A to B and back to A has the first version
// again. That is a new event, and the statement returns true. If the version is the latest, the same content was saved again: it returns false.
// It returns no row for a sweep that was seen before, or that is older than the latest version's.
// In an upgraded inbox, the latest version can lack swept_at. Its handled_at then serves as an upper bound.
const recordSweepSQL = `${latestVersionSQL} update inbox set swept_at = to_timestamp($5), handled_at = now() from latest
  where (consumer, source, event_id, inbox.version) = ($1, $2, $3, $4)
    and (inbox.swept_at is null or inbox.swept_at < to_timestamp($5)) and coalesce(latest.swept_at, latest.handled_at) <= to_timestamp($5)
  returning inbox.version <> latest.version as is_new`

// sweepSuffix ends the message id of a row that fell due, or was pending again. Its number is a Unix time in microseconds, in base 36.
const sweepSuffix = /:sweep-([0-9a-z]{1,11})$/

function parseMessage(header: Header, payload: Uint8Array): Message {
  const get = (name: string): string => header[name]?.[0] ?? ''
  const messageId = get('Outbox-Id') || get('Nats-Msg-Id')
  const version = get('Outbox-Version')
  const run = get('Outbox-Replay')
  const sweep = version && !run ? sweepSuffix.exec(messageId) : null
  const rowId = messageId.slice(0, run ? -`:${run}`.length : sweep?.index)
  const id = get('ce-id') || rowId // with OUTBOX_HEADERS=minimal, there is no ce-id
  const event = { source: get('ce-source') || get('Outbox-Origin-Id'), id, version, type: get('ce-type'), traceparent: get('traceparent') }
  return { event, isReplay: run !== '', sweptAt: sweep ? parseInt(sweep[1], 36) / 1e6 : 0, header, payload }
}

function parseEvent<T>({ event, payload }: Message): Event<T> {
  try {
    return { ...event, data: JSON.parse(new TextDecoder().decode(payload)) as T }
  } catch (err) {
    throw new Malformed(String(err))
  }
}

// saveDeadLetter stores the message, and records its event in the inbox, so that a repeat makes no second dead letter.
async function saveDeadLetter<T>(inbox: Inbox<T>, subject: string, message: Message, cause: unknown): Promise<void> {
  const { event, header, payload } = message
  const insertLetter = async (tx: PoolClient, source: string, id: string, version: string): Promise<void> => {
    await tx.query('insert into dead_letters (consumer, source, event_id, version, subject, header, payload, error) values ($1, $2, $3, $4, $5, $6, $7, $8)',
      [inbox.name, source, id, version, toASCII(subject), Buffer.from(JSON.stringify(header)), Buffer.from(payload), toASCII(describeError(cause))])
  }
  try {
    await runTransaction(inbox, async (tx) => {
      if (await claimEvent(tx, inbox.name, message)) await insertLetter(tx, event.source, event.id, event.version)
    }).catch((err: unknown) => {
      if (event.id && !isRejection(err)) throw err
      return runTransaction(inbox, (tx) => insertLetter(tx, '', '', '')) // the inbox can't store the event's key
    })
  } catch (err) {
    throw new Error(`${describeError(cause)}; and its dead letter can't be saved: ${String(err)}`)
  }
  console.error('never handled', event.id, 'see the table dead_letters:', describeError(cause))
}

// retryDeadLetters makes one attempt at each dead letter whose column retry is true. A failure resets that column.
async function retryDeadLetters<T>(inbox: Inbox<T>, signal: AbortSignal): Promise<void> {
  try {
    while (!signal.aborted) {
      if (!await retryOldestDeadLetter(inbox)) return
    }
  } catch (err) {
    console.error("can't use the table dead_letters", String(err))
  }
}

// retryOldestDeadLetter deletes a dead letter and calls the handler, in one transaction. It returns false if there is none to retry.
async function retryOldestDeadLetter<T>(inbox: Inbox<T>): Promise<boolean> {
  let id = ''
  try {
    await runTransaction(inbox, async (tx) => {
      const { rows: [letter] } = await tx.query<{ id: string, is_recorded: boolean, header: Buffer, payload: Buffer }>(
        `delete from dead_letters where id = (select min(id) from dead_letters where consumer = $1 and retry)
          returning id, event_id <> '' as is_recorded, header, payload`, [inbox.name])
      if (!letter) return
      id = letter.id
      const message = parseMessage(JSON.parse(letter.header.toString()) as Header, letter.payload)
      if (letter.is_recorded || await recordEvent(tx, inbox.name, message)) await inbox.handle(tx, parseEvent<T>(message))
    })
    if (id) console.log('handled a dead letter', id)
  } catch (err) {
    if (!id) throw err
    console.error('a dead letter has failed again', id, describeError(err))
    await runTransaction(inbox, async (tx) => {
      await tx.query('update dead_letters set retry = false, error = $2, failed_at = now() where id = $1', [id, toASCII(describeError(err))])
    })
  }
  return id !== ''
}

function describeError(err: unknown): string {
  return err instanceof Error && err.cause ? `${String(err)}: ${describeError(err.cause)}` : String(err)
}

// toASCII returns text that Postgres accepts in every encoding. An error can quote the very value that was rejected.
function toASCII(text: string): string {
  return text.replace(/[^ -~]/g, '?')
}

// runTransaction commits if work succeeds within the timeout.
async function runTransaction<T>(inbox: Inbox<T>, work: (tx: PoolClient) => Promise<void>): Promise<void> {
  const timeoutMillis = inbox.timeoutMillis || defaultTimeoutMillis
  let timer: NodeJS.Timeout | undefined
  const timeout = new Promise<never>((_, reject) => {
    timer = setTimeout(() => reject(new Error(`timeout after ${timeoutMillis} ms`)), timeoutMillis)
  })
  const ignore = (): void => {}
  const connecting = inbox.db.connect()
  try {
    const tx = await Promise.race([connecting, timeout])
    tx.on('error', ignore) // without a listener, a lost connection ends the process. The next query fails instead
    await Promise.race([workAndCommit(tx, timeoutMillis, work), timeout])
    tx.off('error', ignore)
    tx.release()
  } catch (err) {
    connecting.then((tx) => tx.release(true), ignore) // closes the connection, which rolls back, even if Postgres doesn't answer
    throw err
  } finally {
    clearTimeout(timer)
  }
}

async function workAndCommit(tx: PoolClient, timeoutMillis: number, work: (tx: PoolClient) => Promise<void>): Promise<void> {
  await beginTransaction(tx, timeoutMillis)
  await work(tx)
  const end = await tx.query('commit')
  if (end.command !== 'COMMIT') throw new Error('rolled back: handle went on after an error of Postgres')
}

// beginTransaction also sets the transaction's timeouts, unless they are shorter already. Postgres then stops waiting and frees the locks,
// even if this process is frozen or its connection is gone.
async function beginTransaction(tx: PoolClient, timeoutMillis: number): Promise<void> {
  const limit = tx.escapeLiteral(`${timeoutMillis}ms`)
  await tx.query(`begin; select set_config(name, ${limit}, true)
    from unnest(array['statement_timeout', 'lock_timeout', 'idle_in_transaction_session_timeout']) as name
    where current_setting(name)::interval not between '1ms' and ${limit}`)
}
