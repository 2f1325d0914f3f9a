import { context, propagation } from '@opentelemetry/api'
import type { Event } from 'outbox-relay-inbox'

// Runs work in the trace of an event.
export function continueTrace<R>(event: Event<unknown>, work: () => R): R {
  const carrier = Object.fromEntries(Object.entries(event.header).map(([name, values]) => [name.toLowerCase(), values?.[0]]))
  return context.with(propagation.extract(context.active(), carrier), work)
}

// Returns the value for the column headers of an event that you write.
export function traceHeaders(): string {
  const headers = {}
  propagation.inject(context.active(), headers)
  return JSON.stringify(headers)
}
