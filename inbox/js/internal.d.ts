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
