package cli

import (
	"log/slog"
	"math"
	"runtime/debug"

	"outbox-relay/replication"
	"outbox-relay/sink"
)

// besidesWindow is how many bytes the process may hold in addition to the events that are sent and
// unacknowledged: buffers, the ids of events that are not recorded yet, garbage. With a window of 8192
// events of 200 B, 29 to 45 MiB were measured in all.
const besidesWindow = 48 << 20

// leastWindow is the smallest value that OUTBOX_MAX_INFLIGHT_BYTES takes, in bytes.
const leastWindow = 1 << 20

// withinMemory returns sinkOf with a window (sink.Config.MaxBytes) no larger than limitMemory allows. It
// sets the process's memory limit as a side effect, so it is called once.
func withinMemory(sinkOf func(replication.System) sink.Config, log *slog.Logger) func(replication.System) sink.Config {
	window := limitMemory(int64(sinkOf(replication.System{}).MaxBytes), log)
	return func(system replication.System) sink.Config {
		c := sinkOf(system)
		c.MaxBytes = int(window)
		return c
	}
}

// limitMemory derives the garbage collector's limit from the window, or, where GOMEMLIMIT sets the limit,
// the window from that. So memory is bounded whatever the sizes of events. Both are in bytes; it returns
// the window to use.
func limitMemory(window int64, log *slog.Logger) int64 {
	limit := debug.SetMemoryLimit(-1) // a negative limit only reads the present one
	// Go's default: GOMEMLIMIT is not set.
	if limit == math.MaxInt64 {
		debug.SetMemoryLimit(window + besidesWindow)
		return window
	}
	room := max(limit-besidesWindow, leastWindow)
	if room >= window {
		return window
	}
	log.Warn("GOMEMLIMIT is low: using a smaller publish window", "gomemlimit_bytes", limit,
		"max_inflight_bytes", room, "remedy", "lower OUTBOX_MAX_INFLIGHT_BYTES, or raise GOMEMLIMIT")
	return room
}
