// Package keyed decides when to send which event with OUTBOX_STREAM_MODE=any.
//
// In that mode, the stream doesn't check the order of messages. To keep each aggregate's events in order, the relay sends
// the next one only after the previous one is acknowledged. Events of other aggregates don't wait. The code calls an
// aggregate a "key", and one transmission of an event a "copy". An event is sent again until a stream acknowledges it.
//
// The package does no I/O, and is not safe for concurrent use.
//
//   - window.go holds and orders the events, and id.go computes their message ids.
//   - answer.go handles acks, refusals and timeouts.
//   - streams.go caches the streams' settings, and lookup.go uses them to send or hold events.
//   - remote.go tells a stream of another account from a deleted one.
//   - lane.go paces retries, and outage.go tells the failure of all streams from that of one.
//   - missing.go parks events that have no stream, and cuts.go those that make the server close the connection.
//
// An event is stored once an ack has a sequence above 0. A refusal of size or TTL parks it, and after anything else it is sent again.
//
// A restarted NATS forgets the ids of consumed messages, so an event can turn out to be stored before its aggregate's previous one. It
// is then sent again with a suffix in its id. The sequences are only in memory, so another crash can defeat this rule.
package keyed
