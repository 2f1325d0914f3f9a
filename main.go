// outbox-relay publishes the events of a Postgres outbox table to a NATS JetStream stream: each exactly
// once, in commit order. The commands are in package internal/cli.
package main

import "outbox-relay/internal/cli"

// version and commit are set by the linker (-X main.version) in releases and images. An image is built
// without a checkout, so Go knows neither there.
var version, commit string

func main() { cli.Main(cli.Build{Version: version, Commit: commit}) }
