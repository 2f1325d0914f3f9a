// The types of the core. ../../internal/core has the same in Go, with a comment on each action.

export interface Config {
  /** The most events in one transaction. */
  batch: number
  /** Limits each transaction. */
  timeoutMillis: number
  /** The most transactions at a time. */
  concurrency: number
  /** How long an event may keep failing before it becomes a dead letter, or 0 if there is no limit. */
  timeLimitMillis: number
}

/** One delivery of a message. */
export interface Message {
  /** The message's place in the stream. */
  sequence: number
  /** The number of this delivery among all those of the durable consumer. */
  delivery: number
  /** The time at which NATS stored the message, in Unix nanoseconds. A number would round it. */
  storedAt: string
  subject: string
  /** The subject for its ack. */
  reply: string
  /** A line "Name: value" for each header. */
  headers: Buffer
  payload: Buffer
  /** Names the message's lane. The messages of one lane are handled in order. Without concurrency, all have the same. */
  key: string
  /** Is the same for all versions of a row, which stay in order even if their keys differ. */
  row: string
}

/** A running transaction with messages. Its id is the sequence of the first. */
export interface Job {
  messages: Message[]
  /** True if no older message was held when the job began. */
  isOldest: boolean
  /** The turn in which the job began. */
  turn: { recordedUpTo: number }
  /** The sequence of the newest message that was held then. */
  newestHeld: number
  /**
   * The sequences of the other held messages that no transaction of this turn has recorded yet, in order. The database records
   * them as unhandled, so after a restore it knows which effects it lacks. It is empty without concurrency.
   */
  seen: number[]
}

/** What NATS reports of a durable consumer. */
export interface State {
  /** The stream's sequence of the newest message that was delivered. */
  newest: number
  /** The number of the last delivery. */
  deliveries: number
  /** The stream's sequence up to which no message awaits an ack. */
  floor: number
  /** The number up to which no delivery awaits an ack. */
  deliveryFloor: number
  /** Counts the delivered messages that await an ack. */
  unacknowledged: number
}

/** The result of a check that has succeeded. */
export interface View {
  state: State
  /** Identifies the database's instance and the durable consumer. If it changes, the proof of order must begin again. */
  link: string
  /** The filters whose messages this process handles. */
  subjects: string[]
  /** The durable consumer's filters that no running process wants in full. */
  unwanted: string[]
  /** True if a dead letter's column retry is true. */
  hasRetries: boolean
  /** Changes when an operator sets an event aside. */
  newestMark: string
  /** The most messages that NATS delivers without an ack. */
  window: number
  /** The most messages that one pull may ask for. */
  maxPull: number
  /** The longest that a pull may wait, or 0 if there is no limit. */
  maxExpiryMillis: number
}

export type CheckFault = 'postgres' | 'nats' | 'electing' | 'missing' | 'halted'
export type Failure = 'ok' | 'transient' | 'unreached' | 'rejected' | 'malformed' | 'unlinked'
export type SaveReason = 'malformed' | 'rejected' | 'failing' | 'blocking'
export type Verdict = 'wanted' | 'undecided' | 'dropped' | 'unknown'
export type Cause = 'other-holder' | 'other-reader' | 'others-subject' | 'unwanted-subject' | 'silence' | 'lost-acks' | 'full-window'

export interface Check { type: 'check', isStart: boolean, drop: string[], held: number }
export interface Pull { type: 'pull', count: number, expiryMillis: number }
export interface Handle { type: 'handle', messages: Message[], seen: number[] }
export interface Save { type: 'save', message: Message, reason: SaveReason, seen: number[] }
export interface Postpone { type: 'postpone', job: number, delayMillis: number }

export type Action =
  | Check
  | Pull
  | Handle
  | Save
  | Postpone
  | { type: 'lease', durationMillis: number }
  | { type: 'offer' | 'ack' | 'extend' | 'give-back', messages: Message[] }
  // Acknowledges the sequences in a range that the stream no longer has. After a crash, nats-server 2.10.27 to 2.12.4 can wait for those for ever.
  | { type: 'ack-removed', first: number, last: number }
  | { type: 'split', job: number }
  | { type: 'explain', cause: Cause, subject?: string }
  | { type: 'inspect' | 'end-pull' | 'retry' | 'give-up' }
