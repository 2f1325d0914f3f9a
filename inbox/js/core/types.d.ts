// The types of the core. ../../internal/core has the same in Go, with a comment on each action.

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
}

/** What NATS reports of a durable consumer. */
export interface State {
  /** The stream's sequence of the newest message that was delivered. */
  newest: number
  /** The number of the last delivery. */
  deliveries: number
  /** The stream's sequence up to which no message awaits an ack. */
  floor: number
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
  /** The most messages that one pull may ask for. */
  maxPull: number
  /** The longest that a pull may wait, or 0 if there is no limit. */
  maxExpiryMillis: number
}

export type CheckFault = 'postgres' | 'nats' | 'electing' | 'missing' | 'halted'
export type Failure = 'ok' | 'transient' | 'rejected' | 'malformed' | 'unlinked'
export type Verdict = 'wanted' | 'undecided' | 'dropped' | 'unknown'
export type Cause = 'other-holder' | 'other-reader' | 'others-subject' | 'unwanted-subject' | 'silence' | 'lost-acks'

export interface Check { type: 'check', isStart: boolean, drop: string[], held: number }
export interface Pull { type: 'pull', count: number, expiryMillis: number }

export type Action =
  | Check
  | Pull
  | { type: 'lease', durationMillis: number }
  | { type: 'handle' | 'offer' | 'ack' | 'extend' | 'give-back', messages: Message[] }
  // Acknowledges the sequences in a range that the stream no longer has. After a crash, nats-server 2.10.27 to 2.12.4 can wait for those for ever.
  | { type: 'ack-removed', first: number, last: number }
  | { type: 'save', message: Message }
  | { type: 'postpone', delayMillis: number }
  | { type: 'explain', cause: Cause, subject?: string }
  | { type: 'inspect' | 'end-pull' | 'retry' | 'split' | 'give-up' }
