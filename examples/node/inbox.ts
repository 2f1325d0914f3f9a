// This file keeps the names of version 1.1.0, when the inbox was code to copy. New programs import outbox-relay-inbox.
export { consume, type Event, type Inbox, Malformed } from 'outbox-relay-inbox'
