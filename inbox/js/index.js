/** @import * as API from './types.js' */
import { openDurable } from './durable.js'
import { Process } from './process.js'
import { Settings } from './settings.js'

export { Malformed } from './failure.js'
export { install } from './install.js'

/** @type {typeof API.consume} */
export const consume = async (nc, inbox, signal) => {
  const settings = new Settings(inbox)
  const durable = await openDurable(nc, settings)
  await new Process(nc, durable, await durable.info(true), settings, signal).run()
}
