import type { NodeConnectionOptions } from '@nats-io/transport-node'

/** Returns the servers of a comma-separated list of URLs, and the login in the first. Unlike nats.go, nats.js ignores a login there. */
export function parseNatsURL(list: string | undefined): NodeConnectionOptions {
  const servers = (list || 'nats://127.0.0.1:4222').split(',')
  const { username, password } = new URL(servers[0].includes('://') ? servers[0] : `nats://${servers[0]}`)
  if (password) return { servers, user: decodeURIComponent(username), pass: decodeURIComponent(password) }
  return username ? { servers, token: decodeURIComponent(username) } : { servers }
}
