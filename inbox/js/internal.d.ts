// Types that several files share, and that are no part of the API.
import type { Outcome } from './types.js'

/** The members of a durable consumer's info that the library reads. */
export interface Info {
  stream_name: string
  name: string
  created: string
  config: { max_ack_pending: number, max_batch?: number, max_expires?: number }
  delivered: { stream_seq: number, consumer_seq: number }
  ack_floor: { stream_seq: number, consumer_seq: number }
  num_ack_pending: number
  paused?: boolean
}

/** The result of inbox_plan. ../sql/plan.sql describes the steps. */
export type Step = { notice?: string } & (
  | Ready
  | { step: 'again' | 'read_stream' | 'missing' }
  | { step: 'wait', reason?: string }
  | { step: 'stop' | 'fail', reason: string }
  | { step: 'request' | 'report', api: string, body: string, remedy?: string })

export interface Ready {
  step: 'ready'
  durable_id: string
  instance: string
  subjects: string[]
  unwanted: string[]
  has_retries: boolean
  newest_mark: string | null
  notice?: string
}

/** What the last successful check has found. Each transaction has the database verify it. */
export interface Link {
  durableID: string
  instance: string
  subjects: string[]
  leaseKey: string
}

/** The row that inbox_claim_messages or inbox_claim_letter returns for a message. */
export interface Claim {
  result: 'handled' | 'repeat' | 'follower'
  source: string
  event_id: string
  version: string
  /** Only inbox_claim_letter returns these three. */
  subject: Buffer
  headers: Buffer
  payload: Buffer
}

/** Calls the inbox's SQL functions in one transaction. */
export interface Caller {
  /** Returns the function's result. */
  call<R>(name: string, values: unknown[]): Promise<R>
}

/** A transaction in which the user's handler can run. */
export interface HandlerCaller extends Caller {
  readClaims(name: string, values: unknown[]): Promise<Claim[]>
  /** Calls use with the transaction as a handler gets it. */
  withHandlerTx(use: (handlerTx: unknown) => Promise<void>): Promise<void>
}

/** A pool of pg, or an adapter. */
export interface Database {
  /** Calls one of the inbox's functions outside a transaction, and returns its result. */
  call<R>(name: string, values: unknown[], timeoutMillis?: number): Promise<R>
  /** Runs work that calls no handler. Each of its statements sees what others have committed. */
  runOwnTransaction<R>(work: (tx: Caller) => Promise<R>, options?: { timeoutMillis?: number, shouldCommit?: (result: R) => boolean }): Promise<R>
  /** Commits if work succeeds within the timeout. A commit inside work fails. */
  runHandlerTransaction(work: (tx: HandlerCaller) => Promise<void>): Promise<void>
}

/** An event of an attempt. */
export interface Item {
  event: Outcome['event']
  payload: Buffer
  /** The result of the option key, or null for the default. */
  key: Buffer | null
  /** That of its claim. It is valid only if the attempt has succeeded. */
  result?: Claim['result']
}

/** One transaction for one or more events. */
export interface Attempt {
  items: Item[]
  durationMillis: number
  /** True if the handler was called, or if the option key has failed. */
  hasReachedHandler: boolean
  hasFailed: boolean
  error?: unknown
  /** Follows the error in the log, if the failure couldn't be saved. */
  saveError?: string
}

/** A function that the process's loop calls, to report a result to the core. */
export type Report = () => void

/** The members of a stream's info that the library reads. */
export interface StreamInfo {
  state: { last_seq: number, num_deleted?: number, deleted?: number[] }
  cluster?: { name?: string }
  domain?: string
}
