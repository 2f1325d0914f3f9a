/** @import { Pool } from 'pg' */
/** @import { Inbox } from '../js/types.js' */
const assert = require('node:assert/strict')
const { test } = require('node:test')
const { Settings } = require('../js/settings.js')

/** @param {Partial<Inbox<unknown, unknown>>} options */
function newSettings(options) {
  const db = /** @type {Pool} */ ({ options: { max: 6 } })
  return new Settings({ name: 'email', stream: 'EVENTS', db, handle: async () => {}, ...options })
}

test('the options of concurrency are checked', () => {
  assert.equal(newSettings({ concurrency: 4 }).window, 64)
  assert.equal(newSettings({ window: 64 }).window, 1)
  assert.throws(() => newSettings({ concurrency: 5 }), /needs 7: raise its option max/)
  assert.throws(() => newSettings({ concurrency: 1.5 }), /concurrency is 1.5/)
  assert.throws(() => newSettings({ concurrency: 4, window: 3 }), /at least the concurrency of 4/)
  assert.throws(() => newSettings({ giveUpAfterMillis: -1 }), /giveUpAfterMillis is -1/)
})
