/** @import { Core } from './process.js' */
const { leasePollInterval, outagePause } = require('./pauses.js')

// How long other processes wait after a busy one has died.
const leaseMillis = 3_000
// How often a busy process renews the lease.
const renewalMillis = 1_000

// Lease is this process's side of the lease in Postgres.
//
// Two processes that pull at once break each other's proof of order, and so hold each other up. The lease makes that rare. A process
// needs it to start pulling, and renews it while it has messages. An idle process keeps pulling, but lets the lease expire. Several idle
// processes can therefore pull at once.
class Lease {
  #core
  // True while a call runs. Calls don't overlap, so that Postgres gets them in order.
  #isAsking = false
  // True if the lease is to be ended after the turn.
  mustRelease = false
  #renewAt = 0

  /** @param {Core} core */
  constructor(core) {
    this.#core = core
  }

  decide() {
    const core = this.#core
    const { turns } = core
    if (this.#isAsking || core.isStopping) return
    if (turns.isBusy && core.isDue(this.#renewAt)) {
      turns.hasReceived = false
      this.#ask(leaseMillis)
      return
    }
    if (turns.phase !== 'waiting') return
    if (this.mustRelease) {
      this.mustRelease = false
      this.#ask(0)
    } else if (core.checks.isReady && core.isDue(turns.resumeAt)) {
      turns.phase = 'leasing'
      this.#ask(leaseMillis)
    }
  }

  /** @param {number} durationMillis */
  #ask(durationMillis) {
    this.#isAsking = true
    this.#renewAt = this.#core.now + renewalMillis
    this.#core.emit({ type: 'lease', durationMillis })
  }

  /** @param {boolean} hasLease */
  answered(hasLease) {
    const { checks, now, turns } = this.#core
    this.#isAsking = false
    if (turns.phase === 'leasing' && hasLease) {
      turns.phase = 'starting'
      checks.nextAt = now
    } else if (turns.phase !== 'waiting' && !hasLease) {
      turns.end(leasePollInterval)
    }
  }

  // Reports that Postgres hasn't answered. A turn that pulls already goes on, since the pool may only be busy.
  failed() {
    this.#isAsking = false
    if (this.#core.turns.phase === 'leasing') this.#core.turns.end(outagePause)
  }
}

exports.Lease = Lease
