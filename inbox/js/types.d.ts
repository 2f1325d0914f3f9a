// The API of this package. The other files are JavaScript with checked types, so that it installs from a checkout without a build.
import type { NatsConnection } from '@nats-io/transport-node'
import type { Pool, PoolClient } from 'pg'

/** Says that an event can never be handled. If the handler throws it, or an error with it as the cause, the event becomes a dead letter at once. */
export class Malformed extends Error {}

/**
 * What a handler gets. T is the type of the payload, which the inbox doesn't check.
 * source, id and version are the event's key in the inbox. For an effect outside the database, pass them on as an idempotency key.
 */
export interface Event<T> {
  /** Names the outbox, since two that share a stream can have the same ids. */
  source: string
  /** The id of the outbox's row. It is the same each time that the event comes, also in a replay. */
  id: string
  /** Changes when a row is published again with different content. It is empty unless the relay has OUTBOX_FOLLOW=rows. */
  version: string
  /** The event's type. It is empty if the relay has OUTBOX_HEADERS=minimal. */
  type: string
  /** The payload, parsed as JSON or by the option decode. If that fails, the event becomes a dead letter. */
  data: T
  /** The header traceparent, or an empty string. */
  traceparent: string
  /** All headers of the message. */
  header: Record<string, string[] | undefined>
  /** The subject of the message. */
  subject: string
}

/** Describes one attempt at an event. */
export interface Outcome {
  /**
   * - handled: the event's effect is committed.
   * - repeat: the inbox had the event already, so the handler wasn't called.
   * - failed: the attempt was rolled back, and the event will be tried again.
   * - dead_letter: the event is in the table dead_letters. It was just saved there, or its retry has failed.
   * - follower: a dead letter has the event's order key. The event was saved to wait for it, and the handler wasn't called.
   */
  result: 'handled' | 'repeat' | 'failed' | 'dead_letter' | 'follower'
  /** The event without its payload. If Postgres didn't get to record it, id is only the header ce-id. */
  event: Omit<Event<unknown>, 'data'>
  /** Why the attempt has failed. */
  error?: unknown
  /** How long the transaction took. All events of a batch have the same. */
  durationMillis: number
}

/** console and winston have these methods. With pino, swap the two arguments. */
export interface Logger {
  info(message: string, fields: Record<string, unknown>): void
  warn(message: string, fields: Record<string, unknown>): void
  error(message: string, fields: Record<string, unknown>): void
}

/**
 * Lets an ORM run the inbox's transactions. Tx is the type that its handlers write through.
 * docs/orms.md has the adapters for Prisma, TypeORM and Sequelize.
 */
export interface Adapter<Tx> {
  /** Calls work in a new transaction, and commits if it resolves. If the ORM limits a transaction's time, set that to timeoutMillis. */
  transact(work: (tx: Tx) => Promise<void>, timeoutMillis: number): Promise<unknown>
  /**
   * Runs a statement with the parameters $1, $2 and so on, and returns its rows as an array of objects.
   * Without tx, the statement runs outside any transaction, on the primary server.
   */
  query(sql: string, values: string[], tx?: Tx): Promise<unknown>
}

/**
 * A durable consumer of JetStream with an inbox. It needs one of db and adapter, and one of handle and handleBatch.
 * Several processes can run the same consumer. One of them handles the events, and another takes over if it stops.
 */
export interface Inbox<T, Tx = PoolClient> {
  /**
   * Identifies the consumer in the inbox. Under a new name, all events count as new. If a stream is partitioned, give the consumers of
   * all partitions the same name, and each its own durable.
   */
  name: string
  /** The name of the durable consumer in NATS. Defaults to name. */
  durable?: string
  /** The name of the stream, which must exist. */
  stream: string
  /**
   * Selects the events, and can have wildcards. While processes have different subjects, as during a deploy, each handler gets only its
   * own events. If an operator has given the durable consumer a list of filters that has this subject, the handler gets the events of
   * them all. Defaults to all subjects of the stream.
   */
  subject?: string
  /** Takes the place of subject, for several. If two overlap, one must cover the other. */
  subjects?: string[]
  /**
   * Returns the order key of an event. Events with the same key stay in order at any concurrency. Later events with the key of a dead
   * letter wait for it, unless that key is empty. The result must depend only on the event, whose id is only the header ce-id here.
   * Defaults to the event's source, aggregate type and aggregate id.
   */
  key?: (event: Event<T>) => string
  /** Turns a payload into an event's data. If it throws, the event becomes a dead letter. Defaults to parsing JSON. */
  decode?: (payload: Buffer, event: Omit<Event<T>, 'data'>) => T
  /**
   * The time from which the first durable consumer reads the stream. An existing one keeps its position, and a missing one is created
   * again where the first one began. Defaults to the oldest message.
   */
  from?: Date
  /** The JetStream domain of the stream, such as that of a hub behind a leaf node. Defaults to the server's own. */
  domain?: string
  /** Takes the place of domain, if JetStream's API is imported from another account under this prefix. */
  apiPrefix?: string
  /** The database of the effects. It needs the inbox's SQL: see install. */
  db?: Pool
  /**
   * Takes the place of db, for a handler that uses an ORM. Write only through its tx: a write on another connection, or after a
   * statement "rollback", commits by itself at every attempt.
   */
  adapter?: Adapter<Tx>
  /**
   * Does the work for an event, in the transaction that records it. If it commits or rolls back, as an ORM's transaction()
   * does, the attempt fails; savepoints are allowed. With db, every query on tx fails after a rollback, and after the attempt.
   * At the timeout, the next attempt begins even if this call still runs.
   */
  handle?: (tx: Tx, event: Event<T>) => Promise<void>
  /**
   * Limits each transaction. Postgres enforces it, too, so a frozen process frees its locks. If a process dies during a transaction,
   * all events wait about this long. Defaults to 10,000.
   */
  timeoutMillis?: number
  /**
   * The most events that share a transaction. No event waits for a batch to fill. If a batch fails, the handler runs again for its
   * events. The process keeps up to twice as many messages in memory. Defaults to 1.
   *
   * Don't set it while the example inbox of outbox-relay 1.1.0 or older runs on the same durable consumer: that one would handle
   * events out of order.
   */
  batch?: number
  /** Takes the place of handle, and gets all new events of a transaction, in order: at least one, and at most batch. */
  handleBatch?: (tx: Tx, events: Event<T>[]) => Promise<void>
  /**
   * The most transactions at a time. Above 1, only events with the same key stay in order. The pool must allow two more connections than that.
   * Defaults to 1, which keeps all events in order.
   *
   * Don't raise it while a library of 1.2.0 runs on the same durable consumer: that one could handle events out of order.
   */
  concurrency?: number
  /**
   * The most messages that a process with a concurrency above 1 keeps in memory. While the events of slow or failing keys fill it, all
   * others wait. Defaults to concurrency × max(16, 2 × batch).
   */
  window?: number
  /**
   * How long an event may keep failing. The library then saves it as a dead letter, and retries it automatically.
   * Events with other keys go on. While no handler succeeds, the library waits longer before each further dead letter.
   * Defaults to 60,000 with a concurrency above 1. With 1, there is no default limit: a failing event blocks all others.
   */
  giveUpAfterMillis?: number
  /** The schema that was passed to install. Defaults to the search path of db. */
  schema?: string
  /** Logs the start, failed attempts, dead letters and their retries, and outages. Other events aren't logged. Defaults to console. */
  logger?: Logger
  /** Is called after each attempt at an event, for metrics. It isn't called for a batch that has failed, since its events are tried again at once. */
  onOutcome?: (outcome: Outcome) => void
}

/**
 * Creates or updates the durable consumer, and handles each of its events once, in the stream's order. When the signal comes, it
 * finishes the running transactions, and resolves.
 *
 * If the handler throws, the event is tried again, and later events wait. With concurrency, that order holds only within each key.
 * An event becomes a dead letter if the error is Malformed, or if
 * Postgres reports invalid data, a violated constraint or an exceeded limit five times in a row.
 *
 * consume logs an outage of Postgres or NATS, and waits for its end. If the database has lost the commits of acknowledged events, as
 * after a restore, consume handles no event until an operator has run one of two SQL statements. The log has both.
 *
 * It rejects if NATS doesn't answer at the start, or if waiting won't help: the stream or the durable consumer is missing, somebody has
 * changed that consumer's limits, the inbox's SQL is missing or too old, or the connection to NATS is closed. Fix the cause, and then
 * restart the service.
 */
export function consume<T, Tx = PoolClient>(nc: NatsConnection, inbox: Inbox<T, Tx>, signal: AbortSignal): Promise<void>

/**
 * Creates or upgrades the inbox's tables and functions, by running the SQL of this package's file inbox.sql. Existing tables keep their rows.
 * A migration tool can run that file instead.
 *
 * If schema is omitted, it uses the schema of an existing table inbox on the search path, or otherwise the current schema. It creates
 * a schema that is missing.
 *
 * It is safe to call at each start, also from several processes at once. If this version or a newer one is installed, it changes
 * nothing, and works with the consumer's own role.
 */
export function install<Tx>(db: Pool | Adapter<Tx>, schema?: string): Promise<void>

/** An outbox's row, as the application inserts it. */
export interface Row<T> {
  /** Defaults to a random one. */
  id?: string
  aggregateType: string
  aggregateId?: string
  eventType: string
  /** It passes through JSON, as in a real event. */
  payload: T
  /** For example traceparent. */
  headers?: Record<string, string>
}

/**
 * Calls a handler with the event of a row, without NATS and without the inbox's tables. tx can be a transaction of any driver or ORM.
 * It is neither committed nor rolled back, so the test can read the effects, and then discard them.
 */
export function testHandler<T, Tx>(tx: Tx, handle: (tx: Tx, event: Event<T>) => Promise<void>, row: Row<T>): Promise<void>

/** Returns the event that a row becomes with the relay's defaults. It suits a handler for a whole batch. */
export function buildEvent<T>(row: Row<T>): Event<T>
