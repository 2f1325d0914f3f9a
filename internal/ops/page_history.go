package ops

import (
	"cmp"
	"context"
	"math"
	"time"

	"outbox-relay/internal/relay"
)

// The history has a point per second for ten minutes, which takes about 70 KiB.
const (
	historyStep   = time.Second
	historyPoints = 600
)

// point is what the page draws of one second. Rates are the difference of two totals, divided by the time
// between them. Null: not known, or there was nothing to measure.
type point struct {
	At     int64   `json:"at"`     // Unix time in milliseconds; also the point's number in the history
	Events float64 `json:"events"` // per second, stored by the stream
	Bytes  float64 `json:"bytes"`  // the same in bytes
	// P50 and P99 are percentiles of the time from commit to ack, in seconds. Where nothing was acknowledged,
	// they are the age of the oldest event that waits, so that the lines rise during an outage.
	P50        *float64 `json:"p50"`
	P99        *float64 `json:"p99"`
	Behind     *uint64  `json:"behind"`     // bytes of WAL that are not confirmed
	InFlight   int      `json:"in_flight"`  // events that were sent and have no outcome
	Unrecorded int      `json:"unrecorded"` // events that were read and whose outcome is not in Postgres yet
	Since      int64    `json:"since"`      // Unix time in milliseconds at which what is in the relay's way was first seen; 0: nothing is
}

// newHistory returns a history without points. Their numbers are their times.
func newHistory() *recent[point] {
	return &recent[point]{limit: historyPoints, number: func(p point) int64 { return p.At }}
}

// observe adds a point to the history each second until ctx ends.
func observe(ctx context.Context, r *relay.Relay, history *recent[point]) {
	before, since := r.Status(), int64(0)
	schedule{first: historyStep, then: historyStep}.run(ctx, func(context.Context) time.Duration {
		now := r.Status()
		p := between(before, now)
		if troubled(now) {
			p.Since = cmp.Or(since, p.At)
		}
		history.add(func(int64) point { return p })
		before, since = now, p.Since
		return 0
	})
}

// between returns what happened between two states of the relay.
func between(before, now relay.Status) point {
	seconds := now.At.Sub(before.At).Seconds()
	p := point{
		At:     now.At.UnixMilli(),
		Events: float64(now.Totals.Published-before.Totals.Published) / seconds, Bytes: float64(now.Totals.Bytes-before.Totals.Bytes) / seconds,
		InFlight: now.InFlight.Events, Unrecorded: now.Unrecorded,
		Behind: behind(now),
	}
	p.P50, p.P99 = percentile(before, now, 0.5), percentile(before, now, 0.99)
	if p.P50 == nil {
		p.P50 = oldest(now)
		p.P99 = p.P50
	}
	return p
}

// percentile estimates the time from commit to ack within which that part of the events between two states was
// acknowledged, in seconds; nil: there were none. Within a range of the histogram it interpolates.
func percentile(before, now relay.Status, part float64) *float64 {
	var below, from float64 // events up to a limit, and that limit
	limits := now.Totals.Latencies
	since := func(i int) float64 { return float64(limits[i].Events - before.Totals.Latencies[i].Events) }
	rank := part * since(len(limits)-1)
	for i, limit := range limits {
		events := since(i)
		if events > 0 && events >= rank {
			if !math.IsInf(limit.Seconds, 1) {
				from += (limit.Seconds - from) * (rank - below) / (events - below)
			}
			return &from
		}
		below, from = events, limit.Seconds
	}
	return nil
}

// oldest returns the age of the oldest event that waits, in seconds; nil: there is none, or it is not known. In
// an outage the relay reads no further, and that event may still be in WAL.
func oldest(at relay.Status) *float64 {
	switch {
	case !at.InFlight.Oldest.IsZero():
		return new(max(0, at.At.Sub(at.InFlight.Oldest).Seconds()))
	case troubled(at) && at.WAL.Age > 0:
		return new(at.WAL.Age.Seconds())
	}
	return nil
}

// troubled reports whether something is in the relay's way.
func troubled(at relay.Status) bool { return at.Trouble.Why != "" || at.Stalled != "" }

// behind returns how many bytes of WAL are not confirmed; nil: no session has looked yet. The end was read
// at the recorder's last look, and the confirmed LSN can be newer and beyond it: that is 0.
func behind(at relay.Status) *uint64 {
	if at.WAL.End == 0 {
		return nil
	}
	return new(uint64(max(at.WAL.End, at.WAL.Confirmed) - at.WAL.Confirmed))
}
