package config

import (
	"cmp"
	"time"

	"github.com/kelseyhightower/envconfig"

	"outbox-relay/internal/outbox"
	"outbox-relay/internal/relay"
	"outbox-relay/replication"
	"outbox-relay/sink"
)

// Fallback returns the configuration of a process that stays up although Load has failed with cause. It has the
// valid settings for HTTP and the log, and the names for the metrics. Its relay connects to no server: it gets
// cause instead of the URL of Postgres, and halts. ok is false unless OUTBOX_ON_FATAL is wait.
func Fallback(cause error) (cfg Config, ok bool) {
	var env environment
	if envconfig.Process(prefix, &env) != nil {
		return Config{}, false
	}
	env.name()
	partial := env.config(new(faults))
	table := partial.Relay.Table
	stream := env.stream(new(faults))
	return Config{HTTP: HTTP{Addr: partial.HTTP.Addr}, Log: partial.Log, Relay: relay.Config{
		Postgres: func() (string, error) { return "", cause },
		Table:    outbox.Table{Schema: table.Schema, Name: table.Name, Slot: table.Slot, Mode: table.Mode},
		Sink:     func(replication.System) sink.Config { return sink.Config{Stream: stream} },
		Grace:    cmp.Or(partial.Relay.Grace, time.Second),
		StayUp:   true,
	}}, partial.Relay.StayUp
}
