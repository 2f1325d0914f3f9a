// The package is CommonJS, which both require and import can load.
/** @import * as API from './types.js' */
const { Malformed } = require('./failure.js')
const { install } = require('./install.js')
const { Process } = require('./process.js')
const { Settings } = require('./settings.js')
const { buildEvent, testHandler } = require('./testing.js')

/** @type {typeof API.consume} */
const consume = async (nc, inbox, signal) => new Process(nc, new Settings(/** @type {API.Inbox<never, unknown>} */ (inbox)), signal).run()

exports.buildEvent = buildEvent
exports.consume = consume
exports.install = install
exports.Malformed = Malformed
exports.testHandler = testHandler
