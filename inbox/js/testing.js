/** @import * as API from './types.js' */
const { randomUUID } = require('node:crypto')
const { decodeEvent, newEvent } = require('./message.js')

/** @type {typeof API.buildEvent} */
const buildEvent = ({ id = `event_${randomUUID()}`, aggregateType, aggregateId, eventType, payload, headers }) => {
  const values = {
    'ce-specversion': '1.0',
    'ce-id': id,
    'ce-source': '/test/outbox_relay',
    'ce-type': eventType,
    'ce-aggregatetype': aggregateType,
    'ce-subject': aggregateId,
    'ce-time': new Date().toISOString(),
    'ce-datacontenttype': 'application/json',
    'content-type': 'application/json',
    ...headers,
  }
  const lines = Object.entries(values).filter(([, value]) => value).map(([name, value]) => `${name}: ${value}\n`)
  const event = newEvent(`events.${aggregateType}.${eventType}`, Buffer.from(lines.join('')))
  return decodeEvent({}, { event, payload: Buffer.from(JSON.stringify(payload ?? null)) })
}

/** @type {typeof API.testHandler} */
const testHandler = async (tx, handle, row) => handle(tx, buildEvent(row))

exports.buildEvent = buildEvent
exports.testHandler = testHandler
